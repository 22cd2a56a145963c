"""A swarm's folder on this machine: `flockmq swarm new`, `flockmq swarm run` and `flockmq demo swarm`.

    folder         reads a swarm's folder
    models         finds the versions of its models, which `flockmq swarm publish` packs
    template       writes a new folder from `deploy/swarm`
    layout         the rovers' names, links and ports
    pretending     switches agents and devices to pretended hardware

Both `run` and the demo use one launcher, which gives each device and each agent a process of its own:

    launcher       starts and stops devices and agents
    fleet          the devices, and the operator who publishes models
    agents         the agents' processes
    run_until_eof  runs an agent until its launcher ends
    drills         the faults that the buttons of the page ask for

`flockmq swarm run` adds:

    run            the command itself, and what it prints
    edits          notices which files the user has saved

The demo adds:

    command        the command itself, and its result
    story          the chapters, each with its captions and its checks
    watcher        an MQTT client at each rover's amqtt, through which the story acts and observes
"""
