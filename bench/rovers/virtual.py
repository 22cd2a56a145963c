"""Measures whole devices on virtual time, for swarms that this machine cannot run in real time.

The devices choose their own links (`discovery.py`), which are in memory. The bytes of TLS and TCP's acknowledgements
are computed, and mDNS is not counted. Devices take no time, so delays show only the protocol and the model of
`radio.py`.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.rovers.delays import LOSS_PERCENT, Log, Sighting, figures_of, go_through
from bench.rovers.fades import FADE_S, fading
from bench.rovers.traffic import in_sequence, totals, with_acks
from bench.rovers.virtual_devices import VirtualDevices
from bench.rovers.workload import MOVING, RESTING, is_timed, name_of, publishes
from bench.swarm.roles import FOLDER, MODEL_FILE, SITE

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.rovers.row import Row
    from flockmq import Device
    from flockmq_broker.api.topics import Delivered

__all__ = ["measure"]

TURN_S: Final = 0.001
"""Behind a socket, an agent's first obstacle gets a turn of its own, and the others share the next one."""
TIMED_ROVERS_MAX: Final = 12
"""In larger swarms, the delays would take many minutes to measure."""


class _Swarm(VirtualDevices):
    """The devices of one row, and the agents that load them."""

    def __init__(self, row: Row, folder: Path) -> None:
        super().__init__(row, folder, FOLDER / "rover.toml", MODEL_FILE)
        self._reports: list[Log] = []
        """By rover, once delays are measured."""

    async def measure(self, warm_s: float, seconds: float) -> dict[str, float]:
        """Start the devices, and return the figures."""
        rovers = range(self._row.size)
        await self.start()
        self._began_s = asyncio.get_running_loop().time()
        agents = [
            asyncio.create_task(self._play(each), context=self.contexts[each].copy())
            for each in rovers
        ]
        await asyncio.sleep(warm_s)
        self._log.clear()
        for failed in (
            await asyncio.wait(agents, timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        )[0]:
            failed.result()
        known = min(
            self.contexts[each].run(_count_obstacles, self.devices[each]) for each in rovers
        )
        figures = totals(with_acks(in_sequence(self._log)), seconds) | {"missing": 0}
        if self._row.size <= TIMED_ROVERS_MAX:
            figures |= await self._measure_delays(seconds)
        figures["missing"] += len(rovers) * (1 + RESTING) - known
        return figures

    async def _measure_delays(self, seconds: float) -> dict[str, float]:
        for device, context in zip(self.devices, self.contexts, strict=True):
            self._reports.append(log := Log([], []))
            prefixes = (f"flock/v1/{SITE}/obstacle/",)
            context.run(device.node.subscribe, partial(_note_arrivals, log), prefixes=prefixes)
        conditions: dict[str, AbstractContextManager[None]] = {
            "clean": nullcontext(),
            "loss": self._loss(),
            "fades": fading(self._row.size, self._began_s, self._fade),
            "silent": self._silence(),
        }
        return figures_of(
            self._reports, await go_through(conditions, seconds, asyncio.get_running_loop().time)
        )

    @contextmanager
    def _silence(self) -> Iterator[None]:
        self._silent = {0, 1}
        for ends in ((0, 1), (1, 0)):
            self._radios[ends].is_open = False
        yield
        self._silent = set()

    @contextmanager
    def _loss(self) -> Iterator[None]:
        self.set_loss(LOSS_PERCENT / 100)
        yield
        self.set_loss(0)

    def _fade(self, rover: int) -> None:
        for ends, radio in self._radios.items():
            if rover in ends:
                radio.faded_until_s = asyncio.get_running_loop().time() + FADE_S

    async def _play(self, rover: int) -> None:
        loop, node = asyncio.get_running_loop(), self.devices[rover].node
        for each in publishes(rover):
            turns = {"": 0, MOVING: 1}.get(each.obstacle, 2)
            if (wait_s := self._began_s + each.at_s + turns * TURN_S - loop.time()) > 1e-6:
                await asyncio.sleep(wait_s)
            if self._reports and is_timed(each.obstacle):
                y_m = json.loads(each.payload)["y_m"]
                self._reports[rover].sent.append(
                    Sighting(loop.time(), name_of(rover), each.obstacle, y_m)
                )
            if self._reports or not each.is_new_obstacle:
                node.ingress.client_publish(each.topic, each.payload, each.qos, retained=False)


def _count_obstacles(device: Device) -> int:
    """Return how many obstacles a device knows. Reading its world may end a turn, so this needs the device's clock."""
    return len(device._world.snapshot().obstacles)  # noqa: SLF001 - `world` would unmute all topics


def _note_arrivals(log: Log, messages: list[Delivered]) -> None:
    now_s = asyncio.get_running_loop().time()
    for each in messages:
        if is_timed(obstacle := each.topic.rpartition("/")[2]):
            log.arrived.append(
                Sighting(now_s, each.origin, obstacle, json.loads(each.payload)["y_m"])
            )


def measure(row: Row, warm_s: float, seconds: float, folder: Path) -> dict[str, float]:
    """Return the figures of a row. Its devices go on running, so the process should end."""
    swarm = _Swarm(row, folder)
    return swarm.run(swarm.measure(warm_s, seconds))
