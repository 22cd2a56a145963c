"""Starts devices that follow a model."""

from contextlib import asynccontextmanager

from flockmq.cli.connection.connect import Target
from flockmq.device import Device
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    NeighbourConfig,
)
from tests.agent.models.follow import SITE

JUNCTION = {"options": {"junction": "j-1-1"}}
"""The model's inputs are a junction's traffic, of which there is none."""


def device(
    tmp_path,
    name,
    neighbours=(),
    *,
    models=None,
    unsigned=True,
    follows="occupancy",
    inputs=JUNCTION,
):
    """Start a device that follows a model, or none if `follows` is None."""
    return Device(
        Config(
            device=name,
            site=SITE,
            state=str(tmp_path / name),
            broker=BrokerConfig(port=0),
            neighbour=neighbours,
            model=follows
            and ModelConfig(
                name=follows,
                directory=models and str(models),
                unsigned=unsigned,
                **inputs,
            ),
        )
    )


def state(device):
    return device.report()["models"].get("occupancy", {})


def running(device, version):
    return lambda: state(device).get("version") == version and state(device)["state"] == "active"


@asynccontextmanager
async def pair(tmp_path, models, others=None):
    """Start device a with a folder of versions, and its neighbour b, perhaps with another folder."""
    async with one(tmp_path, models=models) as (a, at):
        there = NeighbourConfig(name="a", host=at.host, port=at.port)
        async with one(tmp_path, "b", neighbours=(there,), models=others) as (b, _):
            yield a, b


@asynccontextmanager
async def one(tmp_path, name="a", **options):
    """Start a device. Yield it and its address for commands."""
    each = device(tmp_path, name, **options)
    await each.start()
    try:
        yield each, Target("127.0.0.1", each.node.port)
    finally:
        await each.stop()
