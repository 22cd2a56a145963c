"""Measures whole devices on virtual time, for swarms that this machine cannot run in real time.

The devices choose their own links (`discovery.py`), which are in memory. The bytes of TLS and TCP's acknowledgements
are computed, and mDNS is not counted. Devices take no time, so delays show only the protocol and the model of
`radio.py`.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
import tomllib
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from bench.common.processes import BenchFailed
from bench.rovers.delays import LOSS_PERCENT, Log, Sighting, figures_of, go_through
from bench.rovers.discovery import virtual_discovery
from bench.rovers.fades import FADE_S, fading
from bench.rovers.radio import Radio
from bench.rovers.traffic import Transfer, in_sequence, totals, with_acks
from bench.rovers.workload import MOVING, RESTING, is_timed, name_of, publishes
from bench.swarm.roles import FOLDER, MODEL_FILE, SITE
from bench.warehouse.clock import HallLoop
from flockmq import Device
from flockmq_agent.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.inference.models.manifest import (
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.inference.models.packages.package import write_package
from flockmq_agent.inference.models.packing.builder import VersionDescription, pack
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, ModelKey

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.rovers.row import Row
    from flockmq_broker.api.topics import Delivered
    from flockmq_broker.node.node import BrokerNode

__all__ = ["measure"]

_SHIFT_NS: Final = ContextVar("shift_ns", default=0)
"""How far the monotonic clock of the running device is ahead: see `shifted_clock.py`."""
TURN_S: Final = 0.001
"""Behind a socket, an agent's first obstacle gets a turn of its own, and the others share the next one."""
MODEL_START_S: Final = 60
TIMED_ROVERS_MAX: Final = 12
"""In larger swarms, the delays would take many minutes to measure."""


class _Swarm:
    """The devices of one row. Each runs in a context of its own, which has its clock."""

    def __init__(self, row: Row, folder: Path) -> None:
        self._row, self._folder = row, folder
        self._devices: list[Device] = []
        self._contexts: list[Context] = []
        self._log: list[Transfer] = []
        self._radios: dict[tuple[int, int], Radio] = {}
        self._silent: set[int] = set()
        """The two rovers that cannot reach each other."""
        self._loss_share = 0.0
        self._reports: list[Log] = []
        """By rover, once delays are measured."""

    async def measure(self, warm_s: float, seconds: float) -> dict[str, float]:
        """Start the devices, and return the figures."""
        rovers = range(self._row.size)
        make_fleet(self._folder, SITE, map(name_of, rovers))
        manifest = _signed_model(self._folder)
        for rover in rovers:
            await self._start(rover)
        await asyncio.sleep(1)
        await asyncio.create_task(
            self._devices[0].publish_model(manifest), context=self._contexts[0].copy()
        )
        await self._wait_for_models()
        self._began_s = asyncio.get_running_loop().time()
        agents = [
            asyncio.create_task(self._play(each), context=self._contexts[each].copy())
            for each in rovers
        ]
        await asyncio.sleep(warm_s)
        self._log.clear()
        for failed in (
            await asyncio.wait(agents, timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        )[0]:
            failed.result()
        known = min(
            self._contexts[each].run(_count_obstacles, self._devices[each]) for each in rovers
        )
        figures = totals(with_acks(in_sequence(self._log)), seconds) | {"missing": 0}
        if self._row.size <= TIMED_ROVERS_MAX:
            figures |= await self._measure_delays(seconds)
        figures["missing"] += len(rovers) * (1 + RESTING) - known
        return figures

    async def _measure_delays(self, seconds: float) -> dict[str, float]:
        for device, context in zip(self._devices, self._contexts, strict=True):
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
        self._set_loss(LOSS_PERCENT / 100)
        yield
        self._set_loss(0)

    def _fade(self, rover: int) -> None:
        for ends, radio in self._radios.items():
            if rover in ends:
                radio.faded_until_s = asyncio.get_running_loop().time() + FADE_S

    def _set_loss(self, share: float) -> None:
        self._loss_share = share
        for radio in self._radios.values():
            radio.loss = share

    async def _start(self, rover: int) -> None:
        name, folder, tables = (
            name_of(rover),
            self._folder,
            tomllib.loads((FOLDER / "rover.toml").read_text()),
        )
        config = {
            "device": name,
            "site": SITE,
            "state": str(folder / name),
            "broker": {"port": 0},
            "tls": {"identity": str(identity_of(folder, name)), "host": "127.0.0.1", "port": 0},
            "discovery": {"mdns": True},
            "topology": self._row.topology(rover),
            "floor": tables["floor"],
            "model": tables["model"] | {"directory": str(folder / "models")},
        }
        self._contexts.append(context := copy_context())
        context.run(_SHIFT_NS.set, random.Random(name).randrange(10**9))
        self._devices.append(device := context.run(Device, config))
        await asyncio.create_task(device.start(), context=context.copy())
        await asyncio.sleep(1 / self._row.size)

    def dial(self, name: str, neighbour: str) -> None:
        """Link two rovers, unless they have a link or cannot reach each other."""
        one, other = map([each.node.device for each in self._devices].index, (name, neighbour))
        ends = [self._radios.get(each) for each in ((one, other), (other, one))]
        if {one, other} == self._silent or all(each and each.is_open for each in ends):
            return
        radios = {
            ends: Radio(ends, self._contexts[ends[1]], self._log)
            for ends in ((one, other), (other, one))
        }
        self._radios |= radios
        for (sender, receiver), radio in radios.items():
            node, back = self._devices[receiver].node, radios[receiver, sender]
            radio.receive = partial(_receive, node, name_of(sender), radio, back)
            radio.loss = self._loss_share
            radio.on_closed = partial(node.links.link_detached, name_of(sender), back)
        self._devices[one].node.links.link_dialled(neighbour, radios[one, other])
        accept = self._devices[other].node.links.link_attached
        self._contexts[other].run(accept, name, radios[other, one])

    async def _wait_for_models(self) -> None:
        for device, context in zip(self._devices, self._contexts, strict=True):
            for _ in range(2 * MODEL_START_S):
                if context.run(device.report)["models"].get("drive", {}).get("version"):
                    break
                await asyncio.sleep(0.5)
            else:
                raise BenchFailed(f"the model of {device.node.device} does not start")

    async def _play(self, rover: int) -> None:
        loop, node = asyncio.get_running_loop(), self._devices[rover].node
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
                node.client_publish(each.topic, each.payload, each.qos, retained=False)


def _receive(node: BrokerNode, peer: str, radio: Radio, back: Radio, frame: bytes) -> None:
    """Give a node a frame, and the count of its link's lost packets."""
    neighbours = node._mesh.neighbours  # noqa: SLF001 - it would ask the kernel
    neighbours.count_losses(peer, radio.resent + back.resent, time.monotonic_ns())
    node.links.link_frame(peer, back, frame)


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


def _signed_model(folder: Path) -> bytes:
    """Write the swarm's model where all devices find it, and return its signed manifest."""
    described = VersionDescription(
        "drive", "1", "speed", RolloutPolicy(), 0.0, 1.0, 1, tolerance=None
    )
    draft, contents = pack(described, [("drive.tflite", MODEL_FILE.read_bytes())])
    write_package(folder / "models" / "drive-1", draft, contents)
    now_ms = wall_ms()
    manifest = manifest_from_draft(
        draft, site=SITE, counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
    )
    return ModelKey(identity_of(folder, DESK), now_ms).sign(encode_manifest(manifest))


def measure(row: Row, warm_s: float, seconds: float, folder: Path) -> dict[str, float]:
    """Return the figures of a row. Its devices go on running, so the process should end."""
    loop = HallLoop(timed=False)
    with loop.installed():
        virtual_ns = time.monotonic_ns

        def shifted_ns() -> int:
            return virtual_ns() + _SHIFT_NS.get()

        swarm = _Swarm(row, folder)
        with (
            patch.multiple(time, monotonic_ns=shifted_ns, monotonic=lambda: shifted_ns() / 1e9),
            virtual_discovery(swarm.dial),
        ):
            return loop.run_until_complete(swarm.measure(warm_s, seconds))
