"""Starts third-party brokers: stock amqtt and Mosquitto."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from amqtt.broker import Broker

from bench.common.processes import free_port, program
from bench.common.role import BenchRole

if TYPE_CHECKING:
    from bench.common.processes import Processes

__all__ = ["AmqttBroker", "PlainBroker", "start_mosquitto"]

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


async def start_mosquitto(
    processes: Processes, port: int = 0, *, no_delay: bool = True, more: str = ""
) -> PlainBroker | str:
    """Start a Mosquitto whose queues have no limits, or return why that is impossible.

    `no_delay` switches Nagle's algorithm off, which lowers Mosquitto's latency, and also its throughput. `more` is
    added to its configuration.
    """
    path = program("mosquitto")
    if path is None:
        return "mosquitto is not installed"
    port = port or free_port()
    config = processes.directory("mosquitto") / "mosquitto.conf"
    config.write_text(_MOSQUITTO.format(port=port, no_delay=str(no_delay).lower()) + more)
    pid = await processes.start_program("mosquitto", [path, "-c", str(config)], port)
    return PlainBroker(pid, port)
