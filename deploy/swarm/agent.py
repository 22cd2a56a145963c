"""A rover's agent. It reports what the rover sees, and drives at the speed that the model gives.

`agent.py r1 1901` connects to the rover's device at that port, `agent.py r1` at the socket that Compose shares, and
`agent.py` at port 1883. The motors and sensors are in hardware.py.
"""

import asyncio
import json
import signal
import socket
import sys
import time

import aiomqtt
from hardware import Rover

MODEL = "drive"  # the name in rover.toml
STEP_S = 0.5  # the time between two reports
RESULT_S = 1.5  # the rover stops if the model gives no result for this long
DEVICE = "local/flockmq/device"
REFUSED = "local/flockmq/refused"


async def step(mqtt: aiomqtt.Client, rover: Rover, readings: str) -> None:
    """Tell the device that the agent is alive, and what the rover's sensors measure."""
    await mqtt.publish("local/flockmq/agent/driver/heartbeat")
    await mqtt.publish(f"{readings}/pose", json.dumps(rover.pose()))
    for name, (x_m, y_m) in rover.visible_rocks().items():
        rock = json.dumps({"kind": "rock", "x_m": x_m, "y_m": y_m, "ttl_s": 60, "shared": True})
        await mqtt.publish(f"local/flockmq/obstacle/{name}/report", rock)
        sighting = json.dumps({"amount": 1, "id": name})  # a repeated id counts once
        await mqtt.publish("local/flockmq/count/sightings/add", sighting, qos=1)


async def keep_reporting(mqtt: aiomqtt.Client, rover: Rover, readings: str) -> None:
    """Report at a steady rate. If a sensor hangs, the heartbeats cease too, so the fleet notices."""
    while True:
        await step(mqtt, rover, readings)
        await asyncio.sleep(STEP_S)


async def follow_model(mqtt: aiomqtt.Client, rover: Rover) -> None:
    """Apply each result as it arrives, and stop the rover when the results cease."""
    loop = asyncio.get_running_loop()
    watchdog = loop.call_later(RESULT_S, rover.stop)
    async for message in mqtt.messages:
        if message.topic.matches(REFUSED):  # aiomqtt raises no error for a refused operation
            print("refused:", message.payload.decode())
        elif not message.retain:  # a retained result may be old
            rover.drive(json.loads(message.payload)["outputs"]["speed"][0][0])
            watchdog.cancel()
            watchdog = loop.call_later(RESULT_S, rover.stop)


async def drive(rover: Rover, arguments: list[str]) -> None:
    """Ask the device for its name and site, and drive until the connection is lost."""
    async with client(*arguments) as mqtt:
        await mqtt.subscribe(DEVICE)
        device = json.loads((await anext(mqtt.messages)).payload)
        await mqtt.unsubscribe(DEVICE)
        name, site = device["device"], device["site"]
        await mqtt.subscribe(REFUSED)
        await mqtt.subscribe(f"flock/v1/{site}/inference/{name}/{MODEL}")
        print(f"this is {name} of site {site}")
        readings = f"flock/v1/{site}/sensor/{name}"
        await asyncio.gather(follow_model(mqtt, rover), keep_reporting(mqtt, rover, readings))


def client(name: str = "", port: str = "") -> aiomqtt.Client:
    """Return a client of the rover's own device."""
    identifier = f"driver-{name}" if name else None
    if name and not port:
        return aiomqtt.Client(f"/run/amqtt/{name}", transport="unix", identifier=identifier)
    no_delay = socket.IPPROTO_TCP, socket.TCP_NODELAY, 1  # send small messages at once
    return aiomqtt.Client(
        "127.0.0.1", int(port or 1883), identifier=identifier, socket_options=[no_delay]
    )


def main(arguments: list[str]) -> None:
    """Drive, and connect again whenever the device has restarted. However a drive ends, the rover stops."""
    # Unlike asyncio's own handler of Ctrl-C, this one also interrupts a call that blocks.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit())
    rover = Rover(arguments[0] if arguments else socket.gethostname())
    try:
        rover.stop()  # the previous agent may have been killed at full speed
        while True:
            try:
                asyncio.run(drive(rover, arguments))
            except aiomqtt.MqttError as error:
                rover.stop()
                print(f"waiting for the device: {error}")
                time.sleep(1)
    finally:
        rover.stop()


if __name__ == "__main__":
    main(sys.argv[1:])
