"""The programs that run a whole fleet on one machine, and their files.

swarm          a user's swarm folder: `flockmq swarm new` and `run`, its models, and `flockmq demo swarm`
demo           the processes of devices, which `swarm run` and all demos use, and what else the demos share
hall, traffic  the data files of the hall and the city, at their released paths
"""
