"""`walkers`: measures what the floor costs and how current it is, with ten people whom four observers see.

The observers and one device without a sensor are a ring of real devices on virtual time, so that device is two hops
from the furthest observers. Each observer reports all walkers five times a second, with noise. Measured are

- the bytes that an observer writes to disk, and its traffic on both links in both directions;
- how far the walkers' places at the other device are from their true places, read at any moment;
- the duplicate objects one second after the ring has been split for ten seconds, in which new walkers came;
- on real time, the CPU time to get the objects from 1,000 tracks.

The system `events` reports the same walkers without coordinates, so that they are obstacle events alone.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from pathlib import Path
from statistics import median, quantiles
from typing import TYPE_CHECKING, Final

from bench.common.progress import in_parts
from bench.common.result import BenchResult
from flockmq import Observation, Sighting
from flockmq.testing import LocalFleet, until
from flockmq.testing import run as run_on_virtual_time
from flockmq_agent.contract.payloads.floor import Track, TrackReport
from flockmq_agent.world.floor.state import FloorState
from flockmq_agent.world.views.view import View

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from bench.common.result import Figure
    from flockmq import Device

__all__ = ["run"]

WALKERS: Final = 10
OBSERVERS: Final = ("a", "b", "c", "d")
PERIOD_S: Final = 0.2
SPEED_MPS: Final = 1.4
NOISE_M: Final = 0.05
SPLIT_S: Final = 10.0


class _Hall:
    """People who walk on circles of 3 m. A new `crowd` is other people, in another part of the hall."""

    crowd = 0

    def places(self) -> list[tuple[float, float]]:
        angle = time.monotonic() * SPEED_MPS / 3
        return [
            (8 * each + 3 * math.cos(angle + each), 20 * self.crowd + 3 * math.sin(angle + each))
            for each in range(WALKERS)
        ]


class _Eyes:
    ttl_ms = 10_000

    def __init__(self, hall: _Hall, name: str, *, has_places: bool) -> None:
        self._hall, self._random, self._has_places = hall, random.Random(name), has_places

    async def observations(self) -> AsyncIterator[Observation]:
        await asyncio.sleep(self._random.uniform(0, PERIOD_S))
        while True:
            sightings = []
            for number, place in enumerate(self._hall.places()):
                sighting = Sighting(f"p-{self._hall.crowd}-{number}", "person", "", 5.0)
                if self._has_places:
                    x_m, y_m = (self._random.gauss(each, NOISE_M) for each in place)
                    sighting = sighting._replace(x_m=x_m, y_m=y_m, frame="map")
                sightings.append(sighting)
            yield Observation(time.monotonic_ns(), {"person": WALKERS}, tuple(sightings))
            await asyncio.sleep(PERIOD_S)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure both systems, or those in `only`."""
    result, seconds = BenchResult("walkers"), 5 if quick else 120
    for name in in_parts(only or ("events", "floor")):
        story = _measure(seconds, has_places=name == "floor")
        result.add(name, **await asyncio.to_thread(run_on_virtual_time, story))
    if "floor" in result.systems:
        result.add("floor", fusion_of_1000_cpu_ms=median(_fusion_ms() for _ in range(21)))
    return result


async def _measure(seconds: int, *, has_places: bool) -> dict[str, Figure]:
    hall, names = _Hall(), ("reader", *OBSERVERS)
    async with LocalFleet(links=zip(names, (*names[1:], names[0]), strict=True)) as fleet:
        reader = await fleet.add_device({"device": "reader"})
        for name in OBSERVERS:
            await fleet.add_device(
                {"device": name}, sensor=_Eyes(hall, name, has_places=has_places)
            )
        await asyncio.sleep(5)
        devices = [fleet.device(name) for name in names]
        written, traffic, errors_m = (
            _written_bytes(),
            [_traffic_bytes(each) for each in devices],
            [],
        )
        for _ in range(round(seconds / 0.07)):
            await asyncio.sleep(0.07)
            known = [(each.x_m, each.y_m) for each in reader.world.snapshot().objects.values()]
            errors_m += [
                min(math.dist(true, each) for each in known) for true in hall.places() if known
            ]
        traffic = [
            _traffic_bytes(each) - before for each, before in zip(devices, traffic, strict=True)
        ]
        figures: dict[str, Figure] = {
            "written_bytes_per_s": (_written_bytes() - written) / seconds / len(OBSERVERS),
            "traffic_mbit_s": max(traffic) * 8 / seconds / 1e6,
        }
        if has_places:
            figures |= {
                "behind_median_m": median(errors_m),
                "behind_p99_m": quantiles(errors_m, n=100)[-1],
            }
            figures["duplicates_after_1_s"] = await _duplicates_after_split(fleet, hall, devices)
        return figures


async def _duplicates_after_split(fleet: LocalFleet, hall: _Hall, devices: list[Device]) -> int:
    """Return the most objects that any device knows too many, one second after the links are back."""
    fleet.cut("a", "b")
    await asyncio.sleep(SPLIT_S / 2)
    hall.crowd += 1
    await asyncio.sleep(SPLIT_S / 2)
    healing = asyncio.create_task(fleet.heal())
    await until(lambda: all(len(each.node.statistics().mesh.peers) == 2 for each in devices))
    await asyncio.sleep(1)
    duplicates = max(len(each.world.snapshot().objects) for each in devices) - WALKERS
    await healing
    return duplicates


def _written_bytes() -> int:
    """Return what this process has written. Links are in memory, so it has all gone to state folders."""
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


def _traffic_bytes(device: Device) -> int:
    return sum(peer.bytes_in + peer.bytes_out for peer in device.node.statistics().mesh.peers)


def _fusion_ms() -> float:
    """Return the CPU time for 250 objects, of which each has four tracks."""
    tracks = tuple(
        Track(f"{each}-a", "person", (each, 0.0), (1.0, 0.0), (0.02, 0.0, 0.02, 0.1))
        for each in range(250)
    )
    report = TrackReport(frame="map", ttl_ms=2_500, period_ms=200, tracks=tracks)
    state = FloorState(View(), View())
    for name in OBSERVERS:
        state.set_report((name, "sensor"), report)
    floor = state.floors()["map"]
    began_s = time.process_time()
    objects = floor.objects
    assert len(objects) == len(tracks)
    return 1_000 * (time.process_time() - began_s)
