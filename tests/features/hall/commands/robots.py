"""A robot whose real model gives the square root of a reading, and a controller that listens to its commands."""

import asyncio
import contextlib
import json

from onnx import TensorProto, helper

from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.engine.onnx_models import build
from tests.agent.models.follow import payload
from tests.support.waiting import until

TOPIC = "robots/r1/speed"
READING = "flock/v1/home/sensor/r1/gap"
LONG_MS = 600_000
"""An age that no test reaches."""


def version(models, number, output="speed"):
    """Write a version of the model, and return its manifest."""
    tensors = [[(name, TensorProto.FLOAT, [1, 1])] for name in ("x", output)]
    data = build([helper.make_node("Sqrt", ["x"], [output])], *tensors)
    policy = RolloutPolicy(latency_factor_max=100.0)
    described = VersionDescription("speed", str(number), "a test", policy, 0.0, 1.0, 1, None)
    draft, files = pack(described, [("speed.onnx", data)])
    write_package(models / f"speed-{number}", draft, files)
    return payload(draft, number, site="home")


def settings(models, **keys):
    """Return the robot's device.toml as a dictionary."""
    model = {"name": "speed", "directory": str(models), "inputs": {"x": ["sensor/r1/gap/m"]}}
    command = {"topic": "robots/{device}/speed", "fallback": 0.2, "age_max_ms": LONG_MS}
    command |= {"safe": False} | keys
    return {"device": "r1", "model": model | {"unsigned": True}, "command": [command]}


def curve_settings(**command):
    """Return the device.toml of a robot without a model."""
    table = {"topic": "speed", "input": {"nearest": ["person"]}, "curve": [[1, 0], [2.5, 1.5]]}
    table |= {"fallback": 0.2, "safe": "low"}
    return {"device": "r1", "floor": {"pose": [0, 0, 0]}, "command": [table | command]}


async def start_robot(fleet, models, floor=None, **command):
    """Add the robot to a fleet, and return it once it runs version 1."""
    manifest = version(models, 1)
    robot = await fleet.add_device(
        settings(models, **command) | ({"floor": floor} if floor else {})
    )
    await robot.publish_model(manifest)
    await until(lambda: model_state(robot).get("version") == "1", "version 1")
    return robot


def model_state(robot):
    return robot.report()["models"].get("speed", {})


def status(robot):
    return robot.report()["commands"][0]


class Controller:
    """Collects the payloads of a topic, as JSON values."""

    def __init__(self):
        self.got = []

    @property
    def last(self):
        return self.got[-1] if self.got else None

    async def gets(self, value):
        await until(lambda: self.last == value, f"the command {value}")

    async def read(self, stream):
        async for message in stream:
            self.got.append(json.loads(message.payload))


@contextlib.asynccontextmanager
async def controller(node, topic=TOPIC):
    """Subscribe a controller at a node or device."""
    subscribed = Controller()
    async with node.messages(topic) as stream:
        reading = asyncio.create_task(subscribed.read(stream))
        try:
            yield subscribed
        finally:
            stream.close()
            await reading
