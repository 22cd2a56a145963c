"""Starts the brokers that `broker` compares: a device, stock amqtt and Mosquitto."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from amqtt.broker import Broker

from bench.common.compiled import missing
from bench.common.processes import free_port, program
from bench.common.role import BenchRole
from flockmq_broker.node.node import Node
from flockmq_broker.storage.store.state_store import Store

if TYPE_CHECKING:
    from bench.common.processes import Processes

__all__ = ["BROKERS", "AmqttBroker", "LoneDevice", "PlainBroker", "start_mosquitto"]

_MOSQUITTO: Final = """\
listener {port} 127.0.0.1
allow_anonymous true
persistence false
max_queued_messages 0
max_inflight_messages 0
set_tcp_nodelay {no_delay}
"""


@dataclass(frozen=True, slots=True)
class PlainBroker:
    """A running broker."""

    pid: int
    port: int


class LoneDevice(BenchRole):
    """A device with the defaults of `flockmq run`, without neighbours and agent."""

    async def open(self, *, state: str) -> int:
        """Start; return the port."""
        self._node = Node("bench", Store(Path(state)), port=0)
        await self._node.start()
        return self._node.port

    async def close(self) -> None:
        """Stop."""
        await self._node.stop()


class AmqttBroker(BenchRole):
    """amqtt as installed, with its smallest configuration, on uvloop like the device."""

    async def open(self) -> int:
        """Start; return the port."""
        self._broker = Broker(
            {
                "listeners": {"default": {"type": "tcp", "bind": "127.0.0.1:0"}},
                "plugins": {
                    "amqtt.plugins.authentication.AnonymousAuthPlugin": {"allow_anonymous": True}
                },
            }
        )
        await self._broker.start()
        server = self._broker._servers["default"].instance  # noqa: SLF001 - the only way to its port
        port: int = next(iter(server.sockets)).getsockname()[1]
        return port


async def _start_role(processes: Processes, name: str, module: str, **settings: Any) -> PlainBroker:
    role = await processes.start_role(name, f"bench.brokers.brokers:{module}", **settings)
    return PlainBroker(role.pid, role.opened)


async def _flockmq(processes: Processes, *, compiled: bool = False) -> PlainBroker:
    state = str(processes.directory("state"))
    return await _start_role(processes, "flockmq", "LoneDevice", compiled=compiled, state=state)


async def _flockmq_compiled(processes: Processes) -> PlainBroker | str:
    return missing() or await _flockmq(processes, compiled=True)


async def _amqtt(processes: Processes) -> PlainBroker:
    return await _start_role(processes, "amqtt", "AmqttBroker")


async def start_mosquitto(
    processes: Processes, port: int = 0, *, no_delay: bool = True
) -> PlainBroker | str:
    """Start a Mosquitto whose queues have no limits, or return why that is impossible.

    `no_delay` switches Nagle's algorithm off, which lowers Mosquitto's latency, and also its throughput.
    """
    path = program("mosquitto")
    if path is None:
        return "mosquitto is not installed"
    port = port or free_port()
    config = processes.directory("mosquitto") / "mosquitto.conf"
    config.write_text(_MOSQUITTO.format(port=port, no_delay=str(no_delay).lower()))
    pid = await processes.start_program("mosquitto", [path, "-c", str(config)], port)
    return PlainBroker(pid, port)


BROKERS: Final = {
    "flockmq": _flockmq,
    "flockmq, compiled": _flockmq_compiled,
    "amqtt": _amqtt,
    "mosquitto": start_mosquitto,
}
"""By name, a function that starts the broker or returns why it cannot take part."""
