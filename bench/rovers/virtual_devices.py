"""Whole devices with a model on virtual time, linked by the radios of `radio.py`."""

from __future__ import annotations

import asyncio
import random
import time
import tomllib
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar
from unittest.mock import patch

from bench.common.processes import BenchFailed
from bench.rovers.discovery import virtual_discovery
from bench.rovers.radio import Radio
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from bench.warehouse.clock import HallLoop
from flockmq import Device
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.models.manifest import (
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, ModelKey

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from pathlib import Path

    from bench.rovers.row import Row
    from bench.rovers.traffic import Transfer
    from flockmq_broker.node.node import BrokerNode

__all__ = ["VirtualDevices"]

T = TypeVar("T")
_SHIFT_NS: Final = ContextVar("shift_ns", default=0)
"""How far the monotonic clock of the running device is ahead: see `shifted_clock.py`."""
MODEL_START_S: Final = 60


class VirtualDevices:
    """The devices of one row. Each runs in a context of its own, which has its clock.

    Args:
        row: The number of devices, and their topology.
        folder: An empty folder for their files.
        config: The rover.toml from which they take `[floor]` and `[model]`.
        model: The file of their model.
    """

    def __init__(self, row: Row, folder: Path, config: Path, model: Path) -> None:
        self._row, self._folder, self._model = row, folder, model
        self._tables = tomllib.loads(config.read_text())
        self.devices: list[Device] = []
        self.contexts: list[Context] = []
        self._log: list[Transfer] = []
        self._radios: dict[tuple[int, int], Radio] = {}
        self._silent: set[int] = set()
        """The two rovers that cannot reach each other."""
        self._loss_share = 0.0

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that starts the devices. They go on running, so the process should end afterwards."""
        loop = HallLoop(timed=False)
        with loop.installed():
            virtual_ns = time.monotonic_ns

            def shifted_ns() -> int:
                return virtual_ns() + _SHIFT_NS.get()

            with (
                patch.multiple(time, monotonic_ns=shifted_ns, monotonic=lambda: shifted_ns() / 1e9),
                virtual_discovery(self.dial),
            ):
                return loop.run_until_complete(work)

    async def start(self) -> None:
        """Start the devices, and wait until each runs the model."""
        rovers = range(self._row.size)
        make_fleet(self._folder, SITE, map(name_of, rovers))
        manifest = _signed_model(self._folder, self._model)
        for rover in rovers:
            await self._start(rover)
        await asyncio.sleep(1)
        await asyncio.create_task(
            self.devices[0].publish_model(manifest), context=self.contexts[0].copy()
        )
        await self._wait_for_models()

    def set_loss(self, share: float) -> None:
        """Let every link lose this share of its packets."""
        self._loss_share = share
        for radio in self._radios.values():
            radio.loss = share

    async def _start(self, rover: int) -> None:
        name, folder, tables = name_of(rover), self._folder, self._tables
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
        self.contexts.append(context := copy_context())
        context.run(_SHIFT_NS.set, random.Random(name).randrange(10**9))
        self.devices.append(device := context.run(Device, config))
        await asyncio.create_task(device.start(), context=context.copy())
        await asyncio.sleep(1 / self._row.size)

    def dial(self, name: str, neighbour: str) -> None:
        """Link two rovers, unless they have a link or cannot reach each other."""
        one, other = map([each.node.device for each in self.devices].index, (name, neighbour))
        ends = [self._radios.get(each) for each in ((one, other), (other, one))]
        if {one, other} == self._silent or all(each and each.is_open for each in ends):
            return
        radios = {
            ends: Radio(ends, self.contexts[ends[1]], self._log)
            for ends in ((one, other), (other, one))
        }
        self._radios |= radios
        for (sender, receiver), radio in radios.items():
            node, back = self.devices[receiver].node, radios[receiver, sender]
            radio.receive = partial(_receive, node, name_of(sender), radio, back)
            radio.loss = self._loss_share
            radio.on_closed = partial(node.links.link_detached, name_of(sender), back)
        self.devices[one].node.links.link_dialled(neighbour, radios[one, other])
        accept = self.devices[other].node.links.link_attached
        self.contexts[other].run(accept, name, radios[other, one])

    async def _wait_for_models(self) -> None:
        for device, context in zip(self.devices, self.contexts, strict=True):
            for _ in range(2 * MODEL_START_S):
                if context.run(device.report)["models"].get("drive", {}).get("version"):
                    break
                await asyncio.sleep(0.5)
            else:
                raise BenchFailed(f"the model of {device.node.device} does not start")


def _receive(node: BrokerNode, peer: str, radio: Radio, back: Radio, frame: bytes) -> None:
    """Give a node a frame, and the count of its link's lost packets."""
    node.links.link_losses(peer, radio.resent + back.resent)
    node.links.link_frame(peer, back, frame)


def _signed_model(folder: Path, model: Path) -> bytes:
    """Write the swarm's model where all devices find it, and return its signed manifest."""
    described = VersionDescription(
        "drive", "1", "speed", RolloutPolicy(), 0.0, 1.0, 1, tolerance=None
    )
    draft, contents = pack(described, [(f"drive{model.suffix}", model.read_bytes())])
    write_package(folder / "models" / "drive-1", draft, contents)
    now_ms = wall_ms()
    manifest = manifest_from_draft(
        draft, site=SITE, counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
    )
    return ModelKey(identity_of(folder, DESK), now_ms).sign(encode_manifest(manifest))
