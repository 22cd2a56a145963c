"""`flockmq demo`: five devices on one machine, measured from outside.

    command     the command itself
    process     signals and the exit status
    ports       the choice of free ports
    plan        devices, links, and the content of each device.toml
    scenario    the timeline of faults
    run         one run, from start to result
    table       the live table
    screen      shows the live table, or lines of text
    fleet/      the device processes: starting and stopping them, faults, identities, and their messages
    measure/    the figures: deliveries, latencies, healing, memory and CPU time, and the final result

The devices are real (`flockmq.Device`). All figures come from what their agents published and received, and from the
kernel.

The demos that tell a story, `apps/swarm` and `apps/hall`, use `process`, `ports` and `fleet/` too, and these modules:

    audience    who watches
    captions    what the terminal and the page say
    clients     MQTT clients that outlast their device
    steps       what a story claims, and the waiting for it
"""
