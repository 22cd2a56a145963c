"""An MQTT client on a raw socket, so that no client library is measured.

Expects a broker on loopback. Raises BenchFailed, or the socket's error after STALLED_S.
"""

from __future__ import annotations

import socket
from typing import Final

from bench.common.processes import BenchFailed
from flockmq_broker.mqtt import packets

__all__ = ["PACED_READ_BYTES", "READ_BYTES", "STALLED_S", "RawClient"]

STALLED_S: Final = 60.0
READ_BYTES: Final = 1 << 20
PACED_READ_BYTES: Final = 4_096
"""Read size where latency is measured, because allocating a megabyte takes time."""


class RawClient:
    """A connected client of MQTT 3.1.1."""

    def __init__(self, port: int, name: str) -> None:
        self.raw = socket.create_connection(("127.0.0.1", port), timeout=STALLED_S)
        self.raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.raw.sendall(packets.encode_connect(name, 0))
        kind, body = self.packet()
        if kind != packets.CONNACK or body[1]:
            raise BenchFailed(f"the broker refuses {name}")

    def exactly(self, count: int) -> bytes:
        """Read exactly this many bytes."""
        data = b""
        while len(data) < count:
            more = self.raw.recv(count - len(data))
            if not more:
                raise BenchFailed("the broker closed a connection")
            data += more
        return data

    def subscribe(self, filters: list[str], qos: int) -> None:
        """Subscribe, and return after the SUBACK."""
        self.raw.sendall(packets.encode_subscribe(1, [(each, qos) for each in filters]))
        kind, body = self.packet()
        if kind != packets.SUBACK or any(code > 2 for code in body[2:]):
            raise BenchFailed("the broker refuses a subscription")

    def packet(self) -> tuple[int, bytes]:
        """Read one packet; return its type and body."""
        parser = packets.PacketParser()
        while (answer := next(parser.packets(), None)) is None:
            parser.feed(self.exactly(1))  # byte by byte, to leave what follows
        kind, _, body = answer
        return kind, body
