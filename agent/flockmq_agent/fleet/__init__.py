"""The parts that make a device a member of its fleet.

They run its network, catch up with its neighbours, and publish its heartbeat, readings, merged values and status. They
also apply the fleet's settings. What a user's agent writes is applied in `operations/`.
"""
