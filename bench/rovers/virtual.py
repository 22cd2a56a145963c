"""Counts the traffic of whole devices on virtual time, for swarms that this machine cannot run in real time.

The links are those that the default topology chooses, in memory. The bytes of TLS and TCP's acknowledgements are
computed, and there is no mDNS.
"""

from __future__ import annotations

import asyncio
import random
import time
import tomllib
from contextvars import Context, ContextVar, copy_context
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from bench.common.processes import BenchFailed
from bench.rovers.row import HUBS
from bench.rovers.traffic import Transfer, segments, totals, with_acks
from bench.rovers.workload import MOVING, RESTING, name_of, publishes
from bench.swarm.roles import FOLDER, MODEL_FILE, SITE
from bench.warehouse.clock import HallLoop
from bench.warehouse.packets import FRAME_BYTES
from bench.warehouse.wires import DelayedPipe, frames_to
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
from flockmq_broker.mesh.leaves.link_role import UNKNOWN, WIRED, WIRELESS
from flockmq_broker.server.links.topology import Candidate, Topology

if TYPE_CHECKING:
    from pathlib import Path

    from bench.rovers.row import Row

__all__ = ["measure"]

_SHIFT_NS: Final = ContextVar("shift_ns", default=0)
"""How far the monotonic clock of the running device is ahead: see `shifted_clock.py`."""
LATENCY_S: Final = 0.001
"""The least time of a frame through the access point. A random wait with the same mean is added."""
TURN_S: Final = 0.001
"""Behind a socket, an agent's first obstacle gets a turn of its own, and the others share the next one."""
MODEL_START_S: Final = 60


class _Radio(DelayedPipe):
    """One direction of a link, which notes its packets."""

    def __init__(self, ends: tuple[int, int], context: Context, log: list[Transfer]) -> None:
        super().__init__()
        self._ends, self._context, self._log = ends, context, log
        self._chance, self._last_s = random.Random(str(ends)), 0.0

    def send(self, frames: list[bytes]) -> None:
        """Deliver frames in order, to the device that runs in `context`."""
        loop = asyncio.get_running_loop()
        for frame in frames if self.is_open else ():
            self._log += [
                Transfer(loop.time(), *self._ends, size)
                for size in segments(len(frame) + FRAME_BYTES)
            ]
            due_s = loop.time() + LATENCY_S + self._chance.expovariate(1 / LATENCY_S)
            self._last_s = max(self._last_s + 1e-7, due_s)
            loop.call_at(self._last_s, self.receive, frame, context=self._context.copy())


class _Swarm:
    """The devices of one row. Each runs in a context of its own, which has its clock."""

    def __init__(self, row: Row, folder: Path) -> None:
        self._row, self._folder = row, folder
        self._devices: list[Device] = []
        self._contexts: list[Context] = []
        self._log: list[Transfer] = []

    async def measure(self, warm_s: float, seconds: float) -> dict[str, float]:
        """Start the devices, and return the totals of their traffic."""
        rovers = range(self._row.size)
        make_fleet(self._folder, SITE, map(name_of, rovers))
        manifest = _signed_model(self._folder)
        for rover in rovers:
            await self._start(rover)
        for one, other in self._links():
            self._link(one, other)
        await asyncio.sleep(1)
        await asyncio.create_task(
            self._devices[0].publish_model(manifest), context=self._contexts[0].copy()
        )
        await self._wait_for_models()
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
            len(self._contexts[each].run(self._devices[each].world.snapshot).obstacles)
            for each in rovers
        )
        return totals(with_acks(self._log), seconds) | {
            "missing": len(rovers) * (1 + RESTING) - known
        }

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
            "topology": self._row.topology(rover),
            "floor": tables["floor"],
            "model": tables["model"] | {"directory": str(folder / "models")},
        }
        self._contexts.append(context := copy_context())
        context.run(_SHIFT_NS.set, random.Random(name).randrange(10**9))
        self._devices.append(device := context.run(Device, config))
        await asyncio.create_task(device.start(), context=context.copy())
        await asyncio.sleep(1 / self._row.size)

    def _links(self) -> list[tuple[int, int]]:
        row, chance, links = self._row, random.Random(1), set()
        rovers = {name_of(each): each for each in range(row.size)}
        media = [
            (WIRED if each < HUBS else WIRELESS) if row.has_hubs else UNKNOWN
            for each in range(row.size)
        ]
        for name, rover in rovers.items():
            topology = Topology(name, "nearest", chance)
            topology.medium = media[rover]
            known = [
                Candidate(n, chance.uniform(3, 5), medium=media[each])
                for n, each in rovers.items()
                if n != name
            ]
            for other in map(rovers.__getitem__, topology.choose(known, (), 0)):
                links.add((min(rover, other), max(rover, other)))
        return sorted(links)

    def _link(self, one: int, other: int) -> None:
        radios = {
            ends: _Radio(ends, self._contexts[ends[1]], self._log)
            for ends in ((one, other), (other, one))
        }
        for (sender, receiver), radio in radios.items():
            radio.receive = frames_to(
                self._devices[receiver].node, name_of(sender), radios[receiver, sender]
            )
        for (sender, receiver), radio in radios.items():
            self._contexts[sender].run(
                self._devices[sender].node.links.link_attached, name_of(receiver), radio
            )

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
        began_s = loop.time()
        for each in publishes(rover):
            turns = {"": 0, MOVING: 1}.get(each.obstacle, 2)
            if (wait_s := began_s + each.at_s + turns * TURN_S - loop.time()) > 1e-6:
                await asyncio.sleep(wait_s)
            if not each.is_new_obstacle:
                node.client_publish(each.topic, each.payload, each.qos, retained=False)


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

        with patch.multiple(time, monotonic_ns=shifted_ns, monotonic=lambda: shifted_ns() / 1e9):
            return loop.run_until_complete(_Swarm(row, folder).measure(warm_s, seconds))
