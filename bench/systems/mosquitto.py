"""Mosquitto 2: three brokers in a row, each bridged to the next with QoS 1, as in its manual.

Queues are unlimited, because the default drops messages beyond 1,000, and the brokers switch Nagle's algorithm off. The
bridges are ready when a probe passes the whole row.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from bench.brokers.default_brokers import wait_until_joined
from bench.common.processes import Processes, free_port, program
from bench.systems.row import Row

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["Mosquitto", "start_brokers"]

_CONFIG = """\
listener {port} 127.0.0.1
allow_anonymous true
persistence false
max_queued_messages 0
max_inflight_messages 0
set_tcp_nodelay true
"""
_BRIDGE = """\
connection {name}
address 127.0.0.1:{to}
topic # {way}
bridge_protocol_version mqttv311
try_private true
notifications false
cleansession true
restart_timeout 1
"""


async def start_brokers(processes: Processes, way: str, names: str = "abc") -> list[int]:
    """Start a row of brokers, bridged in the direction and at the QoS of `way`; return the ports when a probe passes.

    Raises:
        BenchFailed: No probe passes.
    """
    path = program("mosquitto")
    assert path is not None
    ports: list[int] = []
    for name in reversed(names):
        port = free_port()
        config = processes.directory(f"mosquitto-{name}") / "mosquitto.conf"
        config.write_text(
            _CONFIG.format(port=port)
            + (_BRIDGE.format(name=name, to=ports[0], way=way) if ports else "")
        )
        await processes.start_program(f"mosquitto-{name}", [path, "-c", str(config)], port)
        ports.insert(0, port)
    await wait_until_joined(ports[0], ports[-1])
    return ports


class Mosquitto:
    """A row of Mosquitto brokers with paho at both ends."""

    name = "mosquitto"

    def missing(self) -> str | None:
        """Return why it cannot take part, or None."""
        return (
            None if program("mosquitto") else "mosquitto is not installed (apt install mosquitto)"
        )

    async def start(self, processes: Processes, timestamps: Path) -> Row:
        """Start brokers and clients."""
        near_port, _, far_port = await start_brokers(processes, "out 1")
        far = await processes.start_role(
            "far",
            "bench.systems.paho_clients:PahoReducer",
            timestamps=str(timestamps),
            port=far_port,
        )
        near = await processes.start_role(
            "near",
            "bench.systems.paho_clients:PahoPublisher",
            timestamps=str(timestamps),
            port=near_port,
        )
        return Row(near=near, far=far)
