"""Puts a hall together around the measured device: from whole devices, or from stand-ins and a backbone."""

from __future__ import annotations

import asyncio
import itertools
import time
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

import msgspec

from bench.common.processes import BenchFailed
from bench.warehouse.backbone import Backbone
from bench.warehouse.clock import IS_MEASURED
from bench.warehouse.devices import MODEL, Eyes, agent_config, node_config, pack_model
from bench.warehouse.graph import Graph, is_leaf
from bench.warehouse.hall import PROBE, ROBOT, is_robot
from bench.warehouse.packets import PacketLog
from bench.warehouse.stand_ins import StandIn, Topics
from bench.warehouse.wires import TlsWire, link_in_memory
from flockmq import Device
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import system_moment
from flockmq_broker.services.datagrams.server import SERVICE, DatagramOffer
from flockmq_broker.services.datagrams.sockets import DatagramSocket
from flockmq_broker.services.rpc.calls import RpcEndpoint

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from pathlib import Path

    from bench.warehouse.clock import HallLoop
    from bench.warehouse.hall import Hall
    from flockmq_broker.mesh.link.datagram_channel import Datagram
    from flockmq_broker.node.node import BrokerNode

MODEL_S: Final = 60
"""The others start at this time, by which the measured device's model must run."""
LINKING_S: Final = 1
"""Time for new links to pass the check for duplicate names, and to exchange hellos."""
NEAR_M: Final = 40
"""The measured device gets no more than samples from observers beyond this distance, unless it relays them."""


class Fleet:
    """The devices of a hall. They run until the process ends.

    Args:
        hall: The ground truth.
        measured: The device that is measured.
        is_whole: Whether the others are whole devices, too.
        disk: A folder for the identities and the measured device's state.
        memory: A folder for the state of the others.
    """

    device: Device

    def __init__(
        self, hall: Hall, measured: str, *, is_whole: bool, disk: Path, memory: Path
    ) -> None:
        self._hall, self._measured, self._is_whole = hall, measured, is_whole
        self._disk, self._memory = disk, memory
        self.has_model = measured == ROBOT and not hall.has_shelves
        self._graph = Graph(hall, has_probe=self.has_model)
        self._nodes: dict[str, BrokerNode] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self.eyes: dict[str, Eyes] = {}
        self.stand_ins: dict[str, StandIn] = {}
        self.wires: list[TlsWire] = []
        self.log = PacketLog()
        self.blocks_udp = False

    async def start(self, loop: HallLoop) -> None:
        """Start and link all devices."""
        make_fleet(self._disk, "warehouse", self._graph.delays_s)
        self._watch_datagrams()
        await loop.as_measured(self._start_measured())
        await asyncio.sleep(MODEL_S - loop.time())
        others = [name for name in self._graph.delays_s if name != self._measured]
        for name in others:
            await self._start_other(name)
            await asyncio.sleep(1 / len(others))  # so that their timers do not coincide
        if self._is_whole:
            await self._link(self._graph.links)
        else:
            await self._link_stand_ins()
        for each in self.stand_ins.values():
            each.announce()

    def begin(self) -> None:
        """Let all observers scan."""
        began_ns, homes = time.monotonic_ns(), self._hall.homes
        for eyes in self.eyes.values():
            eyes.began_ns.set_result(began_ns)
        carried = {} if self._is_whole else self._let_listeners_read()
        for name, each in self.stand_ins.items():
            is_near = abs(homes.get(name, 0) - homes[self._measured]) < NEAR_M
            self._run(each.observe(began_ns, is_read=is_near or name in carried))
            if name != PROBE:
                self._run(each.send_telemetry())
            if self._graph.has_interest(name, self._measured):
                self._run(each.add_interest(self._measured))

    def check(self) -> None:
        """Raise the exception of a stand-in, if there was one."""
        for task in self._tasks:
            if task.done():
                task.result()

    async def _start_measured(self) -> None:
        name, models = self._measured, self._disk / "models" if self.has_model else None
        manifest = models and pack_model(models, self._disk)
        config = node_config(name, self._disk, self._disk / "state")
        self.device = device = await self._start_whole(
            config | agent_config(self._hall, name, models)
        )
        if manifest:
            await device.publish_model(manifest)
            for _ in range(10 * (MODEL_S - 1)):
                await asyncio.sleep(0.1)
                if (state := device.report()["models"].get(MODEL, {})).get("version"):
                    return
            raise BenchFailed(f"the robot's model does not start: {state}")

    async def _start_other(self, name: str) -> None:
        config = node_config(name, self._disk, self._memory / name)
        if self._is_whole and name != PROBE:
            await self._start_whole(config | agent_config(self._hall, name))
        else:
            self.stand_ins[name] = stand_in = StandIn(self._hall, config)
            self._nodes[name] = stand_in.node
            await stand_in.start()

    async def _start_whole(self, config: dict[str, Any]) -> Device:
        name = config["device"]
        self.eyes[name] = Eyes(self._hall, name)
        await (device := Device(config, sensor=self.eyes[name])).start()
        self._nodes[name] = device.node
        if is_robot(name):
            await self._send_go(device)
        return device

    async def _send_go(self, robot: Device) -> None:
        access = NodeAccess(robot.node, identity_of(self._disk, DESK), robot._current_values)  # noqa: SLF001 - a client's port would need real time
        await publish_setting(access, SettingChange(STOP_SETTING, "null"))
        robot.node.unsubscribe(access._deliver)  # noqa: SLF001 - it would count as the device's work

    async def _link(self, links: list[tuple[str, str]]) -> None:
        for one, other in links:
            delay_s = self._graph.delays_s[one][other]
            if self._measured in {one, other}:
                name = other if one == self._measured else one
                self.wires.append(TlsWire(self._nodes[name], self.device.node, delay_s, self.log))
                await self.wires[-1].connect(Trust(identity_of(self._disk, name), system_moment))
            else:
                link_in_memory(self._nodes[one], self._nodes[other], delay_s)
        await asyncio.sleep(LINKING_S)

    def _real_links(self) -> list[tuple[str, str]]:
        """Return the links of the measured device, and both links of each leaf next to it."""
        near = {self._measured, *filter(is_leaf, self._graph.delays_s[self._measured])}
        return [link for link in self._graph.links if near.intersection(link)]

    def _listeners(self) -> list[str]:
        """Return the stand-ins that get the hall's traffic."""
        return sorted({*itertools.chain(*self._real_links())} - {self._measured})

    async def _link_stand_ins(self) -> None:
        self._answer_for_stand_ins()
        backbone = Backbone(self._graph, self._measured, self.stand_ins)
        listeners = self._listeners()
        relays = [name for name in listeners if not is_leaf(name)]
        for name in self.stand_ins:
            if name in relays or name not in listeners:
                backbone.connect(name, listens=name in relays)
        await self._link(self._real_links())
        if not self._hall.has_shelves:
            self.stand_ins[relays[0]].remember_pallets()

    def _let_listeners_read(self) -> set[str]:
        """Let each listener fetch the reports that it would read or relay. Return their origins."""
        topics: dict[str, set[str]] = {name: set() for name in self._listeners()}
        origins = set()
        for origin in self._graph.delays_s:
            for of_pose in (False, True)[: 1 + is_robot(origin)]:
                for name in self._graph.carriers(origin, of_pose=of_pose) & topics.keys():
                    topics[name].add(Topics.of(origin)[of_pose])
                    origins.add(origin)
        for name, each in topics.items():
            self._nodes[name].demand.add_reader(each.__contains__)
        return origins

    def _answer_for_stand_ins(self) -> None:
        """Answer the question where a device offers its datagrams, since the backbone routes no calls."""
        call: Any = RpcEndpoint.call

        async def answer(
            calls: RpcEndpoint, to: str, service: str, *rest: Any, **options: Any
        ) -> Any:
            if service != SERVICE:
                return await call(calls, to, service, *rest, **options)
            return msgspec.json.encode(DatagramOffer(["127.0.0.1"], self._nodes[to].link_port))

        patch.object(RpcEndpoint, "call", answer).start()

    def _watch_datagrams(self) -> None:
        send = DatagramSocket.send

        def note_and_send(udp: DatagramSocket, datagram: Datagram) -> None:
            if IS_MEASURED.get() or datagram.channel.device == self._measured:
                if self.blocks_udp:
                    return
                self.log.note_datagram(len(datagram.data), is_in=not IS_MEASURED.get())
            send(udp, datagram)

        patch.object(DatagramSocket, "send", note_and_send).start()

    def _run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(coroutine))
