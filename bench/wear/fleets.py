"""Five linked devices with their agents. The first one has its state on the image."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import AsyncExitStack
from itertools import combinations, count
from random import Random
from typing import TYPE_CHECKING, Any, Final

from bench.rovers.workload import OPERATIONS, Publish, name_of, publishes
from bench.swarm.roles import SITE
from flockmq import Device
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet
from flockmq.testing.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from bench.wear.image import Image

__all__ = ["renewed_records", "rovers"]

DEVICES: Final = 5
RECORDS: Final = 750
RENEWAL_S: Final = 5
WARM_SHARE: Final = 0.11
"""The warm-up, as a share of the measured time. For rovers, it includes the checkpoint that follows a start."""


async def renewed_records(image: Image, seconds: float, *, qos: int) -> None:
    """Let each device renew its distances to 150 radio tags, evenly spread, so that no two share a turn."""

    def renewals(device: int) -> Iterator[Publish]:
        chance = Random(device)
        for step in count(device, DEVICES):
            tag = f"irk:{Random(step % RECORDS // DEVICES).randbytes(16).hex()}"
            distance = round(device + chance.random(), 2)
            record = {"id": tag, "distance": distance, "rssi": -71.5, "var": 0.31, "ttl_s": 20}
            topic = f"{OPERATIONS}/table/{tag}/{name_of(device)}/put"
            yield Publish(step * RENEWAL_S / RECORDS, topic, json.dumps(record).encode(), qos)

    await _measure(image, seconds, renewals, lambda _: {})


async def rovers(image: Image, seconds: float) -> None:
    """Play the agents of `bench rovers`. The model is left out, since its results are not stored."""
    folder = image.path.parent
    make_fleet(folder, SITE, map(name_of, range(DEVICES)))

    def tables(name: str) -> dict[str, Any]:
        return {"tls": {"identity": str(identity_of(folder, name)), "host": "127.0.0.1", "port": 0}}

    def reports(rover: int) -> Iterator[Publish]:
        return (each for each in publishes(rover) if not each.is_new_obstacle)

    await _measure(image, seconds, reports, tables)


async def _measure(
    image: Image,
    seconds: float,
    workload: Callable[[int], Iterator[Publish]],
    tables: Callable[[str], dict[str, Any]],
) -> None:
    network = Network()
    devices: list[Device] = []
    async with AsyncExitStack() as stack:
        for name in map(name_of, range(DEVICES)):
            state = (image.path.parent if devices else image.path) / name
            config = {"device": name, "site": SITE, "state": str(state), "broker": {"port": 0}}
            devices.append(await stack.enter_async_context(Device(config | tables(name))))
            network.nodes[name] = devices[-1].node
        network.connect(combinations(network.nodes, 2))
        async with asyncio.TaskGroup() as group:
            agents = [
                group.create_task(_play(each, workload(at))) for at, each in enumerate(devices)
            ]
            await asyncio.sleep(WARM_SHARE * seconds)
            with image.measuring(lambda: devices[0].node.statistics().store_written_bytes):
                await asyncio.sleep(seconds)
            for agent in agents:
                agent.cancel()


async def _play(device: Device, messages: Iterator[Publish]) -> None:
    began_s = time.monotonic()
    for each in messages:
        await asyncio.sleep(began_s + each.at_s - time.monotonic())
        device.node.ingress.client_publish(each.topic, each.payload, each.qos, retained=False)
