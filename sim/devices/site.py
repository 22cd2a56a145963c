"""The devices of a simulated site and its hub: real nodes, each on a machine with a disk.

The hub is a node without neighbours, which serves as an ordinary MQTT 5 broker. One or two devices bridge to it.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import combinations
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from flockmq_broker.mesh.link.link_role import WIRED, WIRELESS
from sim.devices.disk import Disk, simulated_disks
from sim.devices.logs import LogRecorder
from sim.devices.machines import Machine, Process, hashed_by_serial
from sim.devices.releases import PRESENT, release
from sim.devices.tcp import PORT, Network
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.storage.store.state_store import Store
    from flockmq_broker.topics.delivered import Delivered
    from sim.devices.ledger import Ledger

__all__ = ["HUB", "Device", "Site", "device_names"]

HUB: Final = "hub"
GATEWAYS: Final = 2
RING_SHARE: Final = 0.3
"""The share of seeds in which each device links with two others, instead of all."""
WIRELESS_SHARE: Final = 0.3
"""The share of devices that are wireless."""
KEEP_S: Final = 86_400


def device_names(number: int) -> list[str]:
    """Return the names of a site's devices."""
    return [f"d{each}" for each in range(1, number + 1)]


class Device:
    """A machine that runs a node."""

    process: Process

    def __init__(self, site: Site, machine: Machine, folder: Path) -> None:
        self.name, self.machine, self.disk = machine.name, machine, Disk(folder)
        self.release = release(PRESENT)
        """The release that the device runs from its next start."""
        self.neighbours: list[Machine] = []
        self.medium = WIRED
        self.hub: Machine | None = None
        self.node: BrokerNode | None = None
        """None while no process runs."""
        self._site = site
        self._has_process = False

    def start(self) -> None:
        """Start a process, after the machine if that has no power."""
        if not self.machine.has_power:
            self.machine.restore_power()
        self.process, self._has_process = Process(self.machine), True
        self.process.spawn(self._run()).add_done_callback(self._site.log.on_task_done)

    def stop(self) -> None:
        """Have the process shut down in order."""
        if self.node is not None and self._has_process:
            self.process.spawn(self._shut_down(self.node)).add_done_callback(
                self._site.log.on_task_done
            )

    def kill(self, *, cuts_power: bool = False) -> None:
        """End the process at once, if there is one."""
        self.machine.has_power &= not cuts_power
        if self._has_process:
            self.node, self._has_process = None, False
            self.process.pause()
            self._site.network.end_process(self.process)
            self.disk.leave(self.machine.random if cuts_power else None)

    async def _run(self) -> None:
        code = self.release
        store = code.store.Store(self.disk.folder)
        self._site.stores.append(store)
        store.close = cache(
            store.close
        )  # the node closes it if it stops in order, and the site in any case
        node = code.node.BrokerNode(
            self.name,
            store,
            host=self.name,
            port=PORT,
            neighbours=[
                code.link.Neighbour(each.name, each.address, PORT) for each in self.neighbours
            ],
            bridges=[self._bridge(self.hub)] if self.hub is not None else [],
            seed=self.machine.random.getrandbits(32),
        )
        node._commits.uses_thread = True  # as on a device that carries commands
        node.settings.set_medium(self.medium)
        node.subscribe(self._on_delivered)
        await node.start()
        self.node = node

    def _bridge(self, hub: Machine) -> object:
        code, memory = self.release, self.disk.folder / "bridge.json"
        address, topics = (
            code.bridge_client.BrokerAddress(hub.address, PORT),
            code.bridge_filters.Filter,
        )
        outward = topics("data/#", 1, keep_s=KEEP_S), topics("state/#", 1)
        return code.bridge.BridgeAt(HUB, "home", address, (topics("orders/#", 1),), outward, memory)

    async def _shut_down(self, node: BrokerNode) -> None:
        await node.stop()
        await asyncio.sleep(0)  # the transports report their ends
        self.kill()

    def _on_delivered(self, batch: list[Delivered]) -> None:
        ledger = self._site.ledger
        for each in batch:
            if each.topic.startswith("wills/"):
                ledger.wills.setdefault(each.payload, ledger.now())
            elif each.topic.startswith(("data/", "orders/")):
                name = each.payload.partition(b" ")[0].decode()
                ledger.messages[name].arrived_s.setdefault(self.name, ledger.now())


class Site:
    """The devices and their network.

    `releases` has the devices that begin with an earlier release.
    """

    def __init__(
        self,
        ledger: Ledger,
        folder: Path,
        seed: int,
        size: int,
        releases: Mapping[str, str],
        *,
        has_hub: bool,
    ) -> None:
        self.ledger, self.network, self.log = ledger, Network(seed), LogRecorder(ledger, folder)
        self.stores: list[Store] = []
        self.names = names = device_names(size)
        """The devices of the mesh, without the hub."""
        self.devices = {
            name: Device(self, Machine(name, f"192.0.2.{number}", seed), folder / name)
            for number, name in enumerate(names + [HUB] * has_hub, 1)
        }
        self.is_ring = size > 3 and stream(seed, "ring").random() < RING_SHARE
        ring = zip(names, names[1:] + names[:1], strict=True)
        for pair in ring if self.is_ring else combinations(names, 2):
            for one, other in (pair, pair[::-1]):
                self.devices[one].neighbours.append(self.devices[other].machine)
        media = stream(seed, "media")
        for name in names:
            self.devices[name].medium = WIRELESS if media.random() < WIRELESS_SHARE else WIRED
        self.gateways = names[: stream(seed, "gateways").randint(1, GATEWAYS) * has_hub]
        for name in self.gateways:
            self.devices[name].hub = self.devices[HUB].machine
        for name, earlier in releases.items():
            self.devices[name].release = release(earlier)

    def nodes(self) -> dict[str, BrokerNode]:
        """Return the nodes that run, by name."""
        return {name: each.node for name, each in self.devices.items() if each.node is not None}

    @property
    def is_bridged(self) -> bool:
        """Whether a gateway has subscribed at the hub, which keeps no message for the site before that."""
        bridges = [each for node in self.nodes().values() for each in node.statistics().bridges]
        return any(each.state == "active" for each in bridges)

    @contextmanager
    def installed(self, log_level: int) -> Iterator[None]:
        """Give the nodes this site's network and disks, and tell their log from a level on in the story."""
        loop = self.network.loop
        releases = {release(PRESENT), *(each.release for each in self.devices.values())}
        classes = [
            kind for code in releases for kind in (code.stream.ByteStream, code.session.Session)
        ]
        with ExitStack() as stack:
            enter = stack.enter_context
            enter(patch.object(loop, "create_server", self.network.listen))
            enter(
                simulated_disks({name: each.disk for name, each in self.devices.items()}, releases)
            )
            enter(self.log.installed(log_level))
            enter(hashed_by_serial(classes))
            for code in releases:
                enter(patch.object(code.host_lookup, "_open", self._open))
                enter(patch.object(code.wall_clock, "is_synchronised", lambda: True))
            yield

    def close(self) -> None:
        """Close the files of all processes."""
        for store in self.stores:
            store.close()

    async def _open(
        self, family: int, address: tuple[str, int], protocol: Callable[[], Any], *_: object
    ) -> asyncio.Transport:
        return await self.network.connect(address[0], protocol)
