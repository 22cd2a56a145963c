"""What the demos of the swarm, the hall and the city share.

process     signals and the exit status
ports       the choice of free ports
scenario    the faults, and their timeline
fleet/      the device processes: starting and stopping them, faults, identities, and their messages
starter     the `go` after each start
audience    who watches
captions    what the terminal and the page say
clients     MQTT clients that outlast their device
steps       what a story claims, and the waiting for it
"""
