"""`flockmq demo swarm`: the five rovers of `deploy/swarm` without Docker, each device and agent in its own process.

    command     the command itself, and its result
    story       the chapters, each with its captions and its checks
    watcher     an MQTT client at each rover's amqtt, through which the story acts and observes
    fleet       the devices, and the operator who publishes models
    agents      the agents' processes
    tied        runs an agent until the demo ends
    layout      the swarm's folder, links and ports

The agent, the devices' settings and the models are the files of that folder. Only paths and ports are changed.
"""
