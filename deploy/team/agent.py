"""A rover's agent. It reports the samples that the rover sees, and drives to the one that the model chooses.

The arguments say how to connect to the rover's device:

    agent.py r1 1901    on port 1901, as in `flockmq swarm run`
    agent.py r1         through a Unix socket, as in Compose
    agent.py            on port 1883, as on a board

The real motors and sensors are in real_hardware.py, and the simulated ones are in hardware.py.
"""

import asyncio
import contextlib
import json
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from importlib.util import find_spec

import aiomqtt

from rover_control import Control  # flockmq supplies this module

if os.environ.get("FLOCKMQ_PRETEND") == "1" or not find_spec("real_hardware"):
    from hardware import Rover
else:
    from real_hardware import Rover

MODEL = "drive"  # the model's name in rover.toml
STEP_S = 0.1  # seconds between reports
RESULT_S = 1.5  # the rover stops if the next inference result or a sensor read takes this long
DEVICE = "local/flockmq/device"
REFUSED = "local/flockmq/refused"
to_json = json.JSONEncoder(default=lambda value: value.tolist()).encode  # accepts numpy types too
goal = {"claim": None, "arrived": False}  # the sample that the model has chosen


async def step(mqtt: aiomqtt.Client, control: Control, readings: str) -> None:
    """Tell the device that the agent is alive, where the rover is, and which sample it claims."""
    if not control.hangs():  # missing heartbeats tell the fleet that the hardware is hanging
        await mqtt.publish("local/flockmq/agent/driver/heartbeat")
    pose = await control.read(control.rover.pose)
    await mqtt.publish(f"{readings}/pose", to_json(pose | {"claim": goal["claim"]}))


async def report_samples(mqtt: aiomqtt.Client, control: Control) -> None:
    """Tell the device which samples the rover sees, and that its own is gone."""
    samples = await control.read(control.rover.visible_samples)
    if goal["arrived"] and goal["claim"] not in samples:
        await mqtt.publish(f"local/flockmq/obstacle/{goal['claim']}/remove")
    for name, (x_m, y_m) in samples.items():
        sample = to_json({"kind": "sample", "x_m": x_m, "y_m": y_m, "ttl_s": 600, "shared": True})
        await mqtt.publish(f"local/flockmq/obstacle/{name}/report", sample)


async def follow_model(mqtt: aiomqtt.Client, control: Control) -> None:
    """Pass each inference result to the motors, and remember which sample the model has chosen."""
    async for message in mqtt.messages:
        if message.topic.matches(REFUSED):  # aiomqtt does not raise an error for a refusal
            print("refused:", message.payload.decode())
        elif not message.retain:  # a retained result may be old
            result = json.loads(message.payload)
            outputs = {name: rows[0] for name, rows in result["outputs"].items()}
            control.drive(*outputs["command"])
            claim = result["rows"]["samples"][outputs["choice"][0]]  # None if the row is empty
            goal.update(claim=claim, arrived=outputs["arrived"][0])


async def repeat(report: Callable[..., Awaitable[None]], *arguments: object) -> None:
    """Report at a steady rate. Each report has its own loop, so a slow sensor does not delay the others."""
    while True:
        await report(*arguments)
        await asyncio.sleep(STEP_S)


async def drive(control: Control, arguments: list[str]) -> None:
    """Ask the device for its name and site, and drive until the connection is lost."""
    async with client(*arguments) as mqtt:
        await control.obey(mqtt)  # stop if a camera fails, or on `flockmq swarm stop`
        await mqtt.subscribe(DEVICE)
        device = json.loads((await anext(mqtt.messages)).payload)
        await mqtt.unsubscribe(DEVICE)
        name, site = device["device"], device["site"]
        await mqtt.subscribe(REFUSED)
        await mqtt.subscribe(f"flock/v1/{site}/inference/{name}/{MODEL}")
        print(f"this is {name} of site {site}")
        await asyncio.gather(
            follow_model(mqtt, control),
            repeat(step, mqtt, control, f"flock/v1/{site}/sensor/{name}"),
            repeat(report_samples, mqtt, control),
        )


def keep_driving(control: Control, arguments: list[str]) -> None:
    """Drive, and reconnect whenever the connection to the device is lost."""
    while True:
        try:
            asyncio.run(drive(control, arguments))
        except aiomqtt.MqttError as error:
            control.stop()
            time.sleep(1)
            print(f"waiting for the device: {error}")


def client(name: str = "", port: str = "") -> aiomqtt.Client:
    """Return an MQTT client for the rover's own device."""
    identifier = f"driver-{name}" if name else None
    if name and not port:
        return aiomqtt.Client(f"/run/amqtt/{name}", transport="unix", identifier=identifier)
    no_delay = socket.IPPROTO_TCP, socket.TCP_NODELAY, 1  # send small messages at once
    return aiomqtt.Client(
        "127.0.0.1", int(port or 1883), identifier=identifier, socket_options=[no_delay]
    )


def main(arguments: list[str]) -> None:
    """Start the hardware and drive. `control.run` stops the rover when the agent exits or crashes."""
    control = Control(Rover(arguments[0] if arguments else socket.gethostname()), RESULT_S)
    control.run(keep_driving, control, arguments)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C while the hardware is starting
        main(sys.argv[1:])
