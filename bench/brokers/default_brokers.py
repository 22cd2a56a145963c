"""Starts brokers as users do: with their commands and default settings, alone or three in a row.

Mosquitto gets unlimited queues, because by default it drops what a subscriber has not read after 1,000 messages. It
keeps Nagle's algorithm, its default, without which it carries a third less.
"""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

import aiomqtt

from bench.brokers.brokers import start_mosquitto
from bench.common.compiled import missing
from bench.common.processes import BenchFailed, Processes, free_port, program

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["Ends", "Setup", "start_brokers", "wait_until_joined"]

_WEBSOCKET: Final = "listener {port} 127.0.0.1\nprotocol websockets\n"
_BRIDGE: Final = "connection {name}\naddress 127.0.0.1:{to}\ntopic # out 1\n"
_DEVICE: Final = """\
device = "{name}"
site = "bench"
[broker]
port = {port}
websocket_port = {websocket_port}
[store]
durability = "{durability}"
"""
_NEIGHBOUR: Final = '[[neighbour]]\nname = "{name}"\nhost = "127.0.0.1"\nport = {to}\n'
_NAMES: Final = "cba"
"""Broker names in start order: each dials the one before it."""
PROBE_S: Final = 60.0


class Ends(NamedTuple):
    """The ports for publishers and for subscribers."""

    near: int
    far: int
    near_websocket: int
    far_websocket: int


class Setup(NamedTuple):
    """How the brokers of a comparison run."""

    length: int = 1
    durability: str = "power"
    has_websocket: bool = False


async def start_brokers(processes: Processes, system: str, setup: Setup) -> Ends | str:
    """Start a system's brokers and return their ends, or return why it cannot take part."""
    match system:
        case "mosquitto":
            return (
                await _mosquitto(processes, setup)
                if program(system)
                else "mosquitto is not installed"
            )
        case "amqtt":
            port = (await processes.start_role(system, "bench.brokers.brokers:AmqttBroker")).opened
            return Ends(port, port, 0, 0)
        case "flockmq, compiled":
            return missing() or await _flockmq(processes, setup, compiled=True)
    return await _flockmq(processes, setup)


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


async def _mosquitto(processes: Processes, setup: Setup) -> Ends:
    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        more = _WEBSOCKET.format(port=websocket_port) if setup.has_websocket else ""
        more += _BRIDGE.format(name=name, to=to) if to else ""
        await start_mosquitto(processes, port, no_delay=False, more=more)

    return await _row(setup.length, start)


async def _flockmq(processes: Processes, setup: Setup, *, compiled: bool = False) -> Ends:
    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        config = processes.directory(f"flockmq-{name}") / "device.toml"
        text = _DEVICE.format(
            name=name, port=port, websocket_port=websocket_port, durability=setup.durability
        )
        before = _NAMES[_NAMES.index(name) - 1]
        config.write_text(text + (_NEIGHBOUR.format(name=before, to=to) if to else ""))
        command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
        await processes.start_program(f"flockmq-{name}", command, port, compiled=compiled)

    return await _row(setup.length, start)
