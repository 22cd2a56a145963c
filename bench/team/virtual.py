"""Runs the team in its yard on virtual time: on whole devices, or with ideal maps."""

from __future__ import annotations

import asyncio
import json
import random
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from bench.rovers.radio import draw_delay_s
from bench.rovers.row import Row
from bench.rovers.virtual_devices import VirtualDevices
from bench.swarm.roles import SITE
from bench.team.folder import FOLDER, MODEL_FILE
from bench.team.ideal import IdealMap, IdealRover
from bench.team.rover import VirtualRover
from bench.team.score import ROVERS, new_yard, score
from flockmq import testing
from flockmq_agent.core.config.device_config import Config
from flockmq_broker.services.datagrams.sockets import DatagramSocket

if TYPE_CHECKING:
    from contextlib import AbstractContextManager
    from contextvars import Context
    from pathlib import Path

    from flockmq import Device
    from flockmq_broker.mesh.link.datagram_channel import Datagram
    from rover_control.report import Message

__all__ = ["measure"]


def measure(system: str, seed: int, loss: float, seconds: float, folder: Path) -> dict[str, float]:
    """Return the figures of one run. Devices go on running, so the process should end after one of flockmq."""
    if system != "flockmq":
        return testing.run(_score_ideal(system, seed, seconds), timeout=2 * seconds, seed=seed)
    row = Row.parse(f"virtual-{len(ROVERS)}")
    fleet = VirtualDevices(row, folder, FOLDER / "rover.toml", FOLDER / MODEL_FILE)
    # These devices have no swarm folder, without which they would forget the rover at the dock.
    with patch.object(Config, "keeps_lost_robots", new=True):
        return fleet.run(_score_flockmq(fleet, seed, loss, seconds))


async def _score_flockmq(
    fleet: VirtualDevices, seed: int, loss: float, seconds: float
) -> dict[str, float]:
    await fleet.start()
    fleet.set_loss(loss)
    yard = new_yard(seed)

    async def run(device: Device, context: Context) -> None:
        await asyncio.create_task(_run_rover(device, yard), context=context.copy())

    rovers = {
        device.node.device: partial(run, device, context)
        for device, context in zip(fleet.devices, fleet.contexts, strict=True)
    }
    with _datagrams_by_radio(loss, random.Random(seed)):
        return await score(yard, rovers, seed, seconds)


def _datagrams_by_radio(loss: float, chance: random.Random) -> AbstractContextManager[object]:
    """Lose and delay datagrams like the packets of the links. Otherwise the loopback would deliver them all at once."""
    send, loop = DatagramSocket.send, asyncio.get_running_loop()

    def send_by_radio(udp: DatagramSocket, datagram: Datagram) -> None:
        if chance.random() >= loss:
            loop.call_later(draw_delay_s(chance), send, udp, datagram)

    return patch.object(DatagramSocket, "send", send_by_radio)


async def _run_rover(device: Device, yard: Any) -> None:
    """Connect an agent to its device. Cancelling this stops both."""

    def send(messages: list[Message]) -> None:
        for message in messages:
            device.node.ingress.client_publish(
                message.topic, message.payload, 0, retained=message.retain
            )

    async def follow_model() -> None:
        async with device.messages(f"flock/v1/{SITE}/inference/{rover.name}/+") as results:
            async for each in results:
                rover.take(json.loads(each.payload))

    rover = VirtualRover(device.node.device, yard, SITE, send)
    try:
        await asyncio.gather(follow_model(), rover.run())
    finally:
        await device.stop()


async def _score_ideal(system: str, seed: int, seconds: float) -> dict[str, float]:
    yard, shared = new_yard(seed), IdealMap()
    poses: dict[str, dict[str, Any]] = {}
    rovers = {
        name: IdealRover(name, yard, shared if system == "perfect" else IdealMap(), poses).rover.run
        for name in ROVERS
    }
    return await score(yard, rovers, seed, seconds)
