"""Devices whose model gives features of readings, for lessons."""

import json

import numpy as np
from onnx import TensorProto, helper

from flockmq.device import Device
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    LearnConfig,
    ModelConfig,
    NeighbourConfig,
)
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.engine.onnx_models import build
from tests.agent.models.follow import SITE, payload
from tests.support.waiting import until

WINDOW = 4
"""Values in a reading."""
SHAKES = {"drill": [1, 0, 0, 1], "saw": [0, 1, 1, 0], "off": [-1, -1, 0, 0]}


def model(seed=1, strength=1.0, *, window=WINDOW, features=6, beside=False):
    """Return a model that gives features of a window.

    Args:
        seed: Another one gives other features.
        strength: With 0 all features are 0.
        window: The number of values in a window.
        features: The number of features.
        beside: Whether there is another output.
    """
    shape = window, features
    weights = np.random.default_rng(seed).normal(size=shape).astype(np.float32) * strength
    nodes = [helper.make_node("MatMul", ["window", "weights"], ["features"])]
    outputs = [("features", TensorProto.FLOAT, [None, features])]
    if beside:
        nodes.append(helper.make_node("Neg", ["window"], ["negative"]))
        outputs.insert(0, ("negative", TensorProto.FLOAT, [None, window]))
    given = [("window", TensorProto.FLOAT, [None, window])]
    return build(nodes, given, outputs, [("weights", weights)])


def packed(folder, version="1", rollout=RolloutPolicy(), **options):
    """Write a version, and return its description."""
    described = VersionDescription("motion", version, "a test", rollout, 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("motion.onnx", model(**options))])
    write_package(folder / f"motion-{version}", draft, contents)
    return draft


def device(folder, name="a", *neighbours, learn=LearnConfig(), **more):
    """Return a device that learns; `neighbours` are devices that run."""
    return Device(
        Config(
            device=name,
            site=SITE,
            state=str(folder / name),
            broker=BrokerConfig(port=0),
            neighbour=tuple(
                NeighbourConfig(name=each.node.device, host="127.0.0.1", port=each.node.port)
                for each in neighbours
            ),
            model=ModelConfig(
                name="motion",
                features="flockmq_agent.inference.local.field_inputs:make",
                directory=str(folder / "models"),
                unsigned=True,
                options={"inputs": {"window": [f"sensor/{name}/motor/window"]}},
            ),
            learn=learn,
            **more,
        )
    )


async def publish(each, draft, counter=1):
    """Publish a version, and wait until a device runs it."""
    await each.publish_model(payload(draft, counter))
    await runs(each, draft.version)


async def runs(each, version):
    """Wait until a device runs a version, and has looked at its examples with it."""
    await until(
        lambda: each.report()["models"].get("motion", {}).get("version") == version, version
    )
    if each._learner is not None:
        each._learner.wake()
        await until(lambda: each._learner.report()["version"] == version, "that it learns")


async def shake(each, kind, noise=0.0, number=[0]):  # noqa: B006 - readings of all devices differ
    """Let a device's sensor deliver a window, and return the label that the device gives it."""
    number[0] += 1
    name = each.node.device
    random = np.random.default_rng(number[0])
    window = (np.array(SHAKES[kind]) + noise * random.normal(size=WINDOW)).tolist()
    before = result(each)
    topic = f"flock/v1/{SITE}/sensor/{name}/motor"
    await each.node.publish(topic, json.dumps({"window": window}))
    await until(lambda: result(each) is not before, "a result")
    return result(each).label


def result(each):
    """Return a device's newest result."""
    held = each.world.snapshot().inferences.get((each.node.device, "motion"))
    return held and held.message
