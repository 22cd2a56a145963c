"""The programs that run a whole fleet on one machine.

swarm       a user's swarm folder: `flockmq swarm new` and `run`, its models, and `flockmq demo swarm`
hall, city  the demos of the warehouse and of the road junctions
demo        the processes of devices, which `swarm run` and all demos use, and what else the demos share
"""
