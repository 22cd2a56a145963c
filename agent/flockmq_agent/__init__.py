"""The agent that runs on each device: it reads sensors, shares a world with the fleet, runs models, and acts.

Each entry imports only those below it:

    cli/        the command `flockmq`
    apps/       the traffic scenario, and the demo
    device.py   a device, put together from its parts
    http/       the live page, metrics, and the Open Inference Protocol
    sensors/    cameras, MQTT sensors, and the code that runs a user's own
    fleet/      network, telemetry, status, history, settings and other sites
    actions/    rules, webhooks and Home Assistant
    inference/  running, distributing and offloading models
    core/       configuration, interfaces, and the part framework
    world/      the shared state of the fleet: a reducer over CRDTs
    contract/   the payloads of topics.md
"""

from flockmq.earlier_names import install_aliases

install_aliases()
