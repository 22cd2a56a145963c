"""Starts brokers as users do: with their commands and default settings, alone or three in a row.

Mosquitto gets one setting more, an unlimited queue, because by default it drops what a subscriber has not read after
1,000 messages.
"""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

import aiomqtt

from bench.bare.variants import BARE
from bench.common.processes import BenchFailed, Processes, free_port, program

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from bench.common.processes import RoleProcess

__all__ = ["BROKERS", "SLOW_DISK", "Ends", "wait_until_joined"]

_MOSQUITTO: Final = """\
listener {port} 127.0.0.1
listener {websocket_port} 127.0.0.1
protocol websockets
allow_anonymous true
max_queued_messages 0
"""
_BRIDGE: Final = "connection {name}\naddress 127.0.0.1:{to}\ntopic # out 1\n"
_DEVICE: Final = """\
device = "{name}"
site = "bench"
[broker]
port = {port}
websocket_port = {websocket_port}
"""
_NEIGHBOUR: Final = '[[neighbour]]\nname = "{name}"\nhost = "127.0.0.1"\nport = {to}\n'
_NAMES: Final = "cba"
"""Broker names in start order: each dials the one before it."""
SLOW_DISK: Final = "flockmq, 20 ms more for each sync"
PROBE_S: Final = 60.0


class Ends(NamedTuple):
    """The ports for publishers and for subscribers."""

    near: int
    far: int
    near_websocket: int
    far_websocket: int
    bare: tuple[RoleProcess, ...] = ()
    """The brokers' processes, if they are bare brokers."""


async def _row(length: int, start: Callable[[str, int, int, int], Awaitable[None]]) -> Ends:
    """Start brokers with `start(name, port, websocket_port, to)`, and return when messages pass all of them."""
    ports: list[tuple[int, int]] = []
    for name in _NAMES[:length]:
        ports.append((free_port(), free_port()))
        await start(name, *ports[-1], ports[-2][0] if len(ports) > 1 else 0)
    (far, far_websocket), (near, near_websocket) = ports[0], ports[-1]
    await wait_until_joined(near, far)
    return Ends(near, far, near_websocket, far_websocket)


async def wait_until_joined(near: int, far: int) -> None:
    """Return when messages pass from one broker to another.

    Raises:
        BenchFailed: Nothing passes.
    """
    try:
        async with (
            asyncio.timeout(PROBE_S),
            aiomqtt.Client("127.0.0.1", far, identifier="probe-far") as there,
            aiomqtt.Client("127.0.0.1", near, identifier="probe-near") as here,
        ):
            await there.subscribe("probe", qos=1)
            arrived = asyncio.ensure_future(anext(aiter(there.messages)))
            while not arrived.done():
                await here.publish("probe", b"?", qos=1)
                await asyncio.wait({arrived}, timeout=0.1)
    except TimeoutError:
        raise BenchFailed(f"nothing passes the row after {PROBE_S:g} s") from None


async def _mosquitto(processes: Processes, length: int) -> Ends:
    path = program("mosquitto")
    assert path is not None

    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        config = processes.directory(f"mosquitto-{name}") / "mosquitto.conf"
        text = _MOSQUITTO.format(port=port, websocket_port=websocket_port)
        config.write_text(text + (_BRIDGE.format(name=name, to=to) if to else ""))
        await processes.start_program(f"mosquitto-{name}", [path, "-c", str(config)], port)

    return await _row(length, start)


async def _flockmq(processes: Processes, length: int, module: str = "flockmq") -> Ends:
    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        config = processes.directory(f"flockmq-{name}") / "device.toml"
        text = _DEVICE.format(name=name, port=port, websocket_port=websocket_port)
        before = _NAMES[_NAMES.index(name) - 1]
        config.write_text(text + (_NEIGHBOUR.format(name=before, to=to) if to else ""))
        command = [sys.executable, "-P", "-m", module, "run", "--config", str(config)]
        await processes.start_program(f"flockmq-{name}", command, port)

    return await _row(length, start)


async def _bare(processes: Processes, length: int) -> Ends:
    roles: list[RoleProcess] = []
    for name in _NAMES[:length]:
        role = await processes.start_role(
            f"{BARE}-{name}",
            "bench.bare.broker:BareBroker",
            file=str(processes.directory("bare") / "messages"),
            to=roles[-1].opened[-1] if roles else 0,
        )
        roles.append(role)
    near, far = roles[-1].opened, roles[0].opened
    return Ends(near[0], far[0], near[1], far[1], tuple(roles))


async def _flockmq_on_slow_disk(processes: Processes, length: int) -> Ends:
    return await _flockmq(processes, length, "bench.brokers.slow_disk")


BROKERS: Final = {
    "flockmq": _flockmq,
    SLOW_DISK: _flockmq_on_slow_disk,
    "mosquitto": _mosquitto,
    BARE: _bare,
}
"""By name, a function that starts a row of this length and returns its ends."""
