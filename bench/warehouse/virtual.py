"""The measurements on virtual time: `python -m bench.warehouse.virtual memory SIZE HOURS`, or `check SIZE SECONDS`.

Virtual time takes over a whole process, so each has its own. It prints its figures as JSON.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import random
import sys
import tempfile
import time
from pathlib import Path
from statistics import mean
from typing import TYPE_CHECKING, Final
from unittest.mock import AsyncMock, patch

import psutil

from bench.common.progress import progress
from bench.warehouse.devices import Eyes, config_of, known_datagram_keys, listeners_of
from bench.warehouse.hall import CAMERA, ROBOT, Hall
from bench.warehouse.player import LINKS, Player
from bench.warehouse.stand_ins import PROBE, tape
from flockmq import Device
from flockmq.testing import LocalFleet, run
from flockmq_agent.apps.demo.fleet.identities import make_fleet
from flockmq_broker.base.runtime.garbage_collector import tune_gc

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

WARM_S: Final = 8.0
"""Time for trees, mutes, channels and ids to settle."""


async def memory(size: int, hours: float) -> dict[str, float]:
    """Return the memory of a camera's process after each eighth of the time.

    To save CPU time, observers scan once a second, and the camera has one link. People come and go as often as ever.
    """
    figures = {}
    async with among_stand_ins(Hall(size, scans_per_s=1), CAMERA, hours * 3_600, links_max=1):
        tune_gc()
        for eighth in range(1, 9):
            await asyncio.sleep(hours * 3_600 / 8)
            gc.collect()
            figures[f"hour_{hours * eighth / 8:g}_mb"] = mb = (
                psutil.Process().memory_info().rss / 1e6
            )
            progress(
                f"hour {hours * eighth / 8:g}: {mb:.1f} MB, {sys.getallocatedblocks():,} blocks"
            )
    return figures


async def check(size: int, seconds: float) -> dict[str, float]:
    """Return what links bring the robot and the camera in the middle: among stand-ins, and among real devices."""
    played = []
    for name in (ROBOT, CAMERA):
        async with among_stand_ins(Hall(size), name, WARM_S + seconds) as device:
            played += await _traffic([device], seconds)
    progress(f"starting {size} real devices")
    real = await _among_real_devices(Hall(size), seconds)
    groups = {
        "stand_ins": played,
        "real": [real[ROBOT], real[CAMERA]],
        "all_real": list(real.values()),
    }
    return {
        f"{name}_{unit}": mean(each[column] for each in rates)
        for name, rates in groups.items()
        for column, unit in enumerate(("kb_s", "frames_s"))
    }


@contextlib.asynccontextmanager
async def among_stand_ins(
    hall: Hall, name: str, seconds: float, links_max: int = LINKS
) -> AsyncIterator[Device]:
    """Run a device and its stand-ins in this process."""
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flockmq-bench-")))
        make_fleet(folder, "warehouse", (*hall.homes, PROBE))
        player, eyes = Player(hall, name, folder, links_max), Eyes(hall, name)
        stack.callback(player.close)
        stack.enter_context(known_datagram_keys(player.udp_port))
        config = config_of(hall, name) | listeners_of(name, folder, folder / "state")
        device = await stack.enter_async_context(Device(config, sensor=eyes))
        await player.connect(device.node.link_port)
        eyes.began_ns.set_result(began_ns := time.monotonic_ns())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(player.play(tape(hall, name, seconds), began_ns))
            yield device


async def _among_real_devices(hall: Hall, seconds: float) -> dict[str, tuple[float, float]]:
    names, chance = list(hall.homes), random.Random(1)
    links = {
        (min(name, other), max(name, other))
        for number, name in enumerate(names)
        for other in (names[number - 1], *chance.sample(names, LINKS // 2))
        if other != name
    }
    sensors = {name: Eyes(hall, name) for name in names}
    async with LocalFleet(links=sorted(links)) as fleet:
        with patch.object(fleet, "agreed", AsyncMock()):  # once for all is enough
            devices = [
                await fleet.add_device(config_of(hall, name), sensor=sensors[name])
                for name in names
            ]
        await fleet.agreed()
        for each in sensors.values():
            each.began_ns.set_result(time.monotonic_ns())
        return dict(zip(names, await _traffic(devices, seconds), strict=True))


async def _traffic(devices: list[Device], seconds: float) -> list[tuple[float, float]]:
    """Return the kB and the frames that each device gets over its links in a second."""
    counts = []
    for wait_s in (WARM_S, seconds):
        await asyncio.sleep(wait_s)
        links = (each.node.statistics().mesh.peers for each in devices)
        counts.append(
            [
                (sum(each.bytes_in for each in peers), sum(each.frames_in for each in peers))
                for peers in links
            ]
        )
    return [
        ((last[0] - first[0]) / seconds / 1e3, (last[1] - first[1]) / seconds)
        for first, last in zip(*counts, strict=True)
    ]


if __name__ == "__main__":
    measure = memory if sys.argv[1] == "memory" else check
    json.dump(run(measure(int(sys.argv[2]), float(sys.argv[3])), timeout=10**7), sys.stdout)
