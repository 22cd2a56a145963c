"""Starts brokers as users do: with their commands and default settings, alone or three in a row.

Mosquitto gets unlimited queues, because by default it drops what a subscriber has not read after 1,000 messages. It
keeps Nagle's algorithm, its default, without which it carries a third less.

Two peers write each message to the disk, as a device does: NATS 2.10 or later with `sync_interval: always`, through its
MQTT port, and a Mosquitto that saves after each change. The latter acknowledges before it has saved.
"""

from __future__ import annotations

import asyncio
import getpass
import re
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

import aiomqtt

from bench.brokers.brokers import start_mosquitto
from bench.common.machine import version_of
from bench.common.processes import BenchFailed, Processes, free_port, program

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["AMQTT_PORT", "SYNCING_PEERS", "Ends", "Setup", "start_brokers", "wait_until_joined"]

AMQTT_PORT: Final = "flockmq at amqtt's port"
SYNCING_PEERS: Final = ("mosquitto_saving", "nats_syncing")

_SAVING: Final = """\
user {user}
persistence true
persistence_location {folder}/
autosave_interval 1
autosave_on_changes true
"""
_NATS: Final = """\
server_name: bench
listen: 127.0.0.1:{own_port}
jetstream {{ store_dir: "{folder}", sync_interval: always }}
mqtt {{ listen: 127.0.0.1:{port} }}
"""
_AMQTT: Final = "[amqtt]\nport = {port}\n"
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
    no_delay: bool = False
    """Whether Mosquitto switches Nagle's algorithm off, which favours its latency over its throughput."""


async def start_brokers(processes: Processes, system: str, setup: Setup) -> Ends | str:
    """Start a system's brokers and return their ends, or return why it cannot take part."""
    match system:
        case "mosquitto" | "mosquitto_saving":
            if not program("mosquitto"):
                return "mosquitto is not installed"
            return await _mosquitto(processes, setup, saves=system != "mosquitto")
        case "nats_syncing":
            return await _nats(processes)
        case "amqtt":
            port = (await processes.start_role(system, "bench.brokers.brokers:AmqttBroker")).opened
            return Ends(port, port, 0, 0)
    return await _flockmq(processes, setup, at_amqtt=system == AMQTT_PORT)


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


async def _mosquitto(processes: Processes, setup: Setup, *, saves: bool) -> Ends:
    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        more = (
            _SAVING.format(user=getpass.getuser(), folder=processes.directory("saved"))
            if saves
            else ""
        )
        more += _WEBSOCKET.format(port=websocket_port) if setup.has_websocket else ""
        more += _BRIDGE.format(name=name, to=to) if to else ""
        await start_mosquitto(processes, port, no_delay=setup.no_delay, more=more)

    return await _row(setup.length, start)


async def _nats(processes: Processes) -> Ends | str:
    path, version = program("nats-server"), version_of("nats-server")
    if path is None or [int(each) for each in re.findall(r"\d+", version)[:2]] < [2, 10]:
        return f"needs nats-server 2.10 or later; found: {version}"

    async def start(name: str, port: int, _websocket_port: int, _to: int) -> None:
        folder = processes.directory(f"nats-{name}")
        (folder / "nats.conf").write_text(
            _NATS.format(own_port=free_port(), folder=folder, port=port)
        )
        await processes.start_program("nats", [path, "-c", str(folder / "nats.conf")], port)

    return await _row(1, start)


async def _flockmq(processes: Processes, setup: Setup, *, at_amqtt: bool = False) -> Ends:
    async def start(name: str, port: int, websocket_port: int, to: int) -> None:
        config = processes.directory(f"flockmq-{name}") / "device.toml"
        text = _DEVICE.format(
            name=name,
            port=0 if at_amqtt else port,
            websocket_port=websocket_port,
            durability=setup.durability,
        )
        text += _AMQTT.format(port=port) if at_amqtt else ""
        before = _NAMES[_NAMES.index(name) - 1]
        config.write_text(text + (_NEIGHBOUR.format(name=before, to=to) if to else ""))
        command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
        await processes.start_program(f"flockmq-{name}", command, port)

    return await _row(setup.length, start)
