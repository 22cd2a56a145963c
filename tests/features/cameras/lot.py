"""A device with a camera on a parking lot."""

from contextlib import asynccontextmanager

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from tests.support.waiting import until

OBSTACLE = "flock/v1/home/obstacle/lot-1/seen-1"


@asynccontextmanager
async def looking(path):
    """Yield device `lot-1` once it has seen an obstacle, and its last payload on each topic."""
    heard = {}
    device = Device(load(path))
    device.node.subscribe(lambda batch: heard.update({m.topic: m.payload for m in batch}))
    await device.start()
    try:
        await until(lambda: OBSTACLE in heard, "an obstacle")
        yield device, heard
    finally:
        await device.stop()
