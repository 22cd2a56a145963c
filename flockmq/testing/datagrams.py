"""In-memory datagrams between the devices of a `Network`, with its delays, losses and partitions.

The channels and their encryption are those of boards. Only the sockets and the exchange of keys are replaced.
"""

# ruff: noqa: D102 - `DatagramTransport` documents the methods

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import SECRET_BYTES, make_channel

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.testing.network import Network
    from flockmq_broker.api.node import Address, BrokerNode, Channel, Credential, Datagram

__all__ = ["MemoryTransport"]

WAITING_MAX: Final = 256
"""The datagrams that wait in a socket, about as many as in Linux's default buffer. Further ones are lost."""
HANDSHAKE_PACKETS: Final = 6
"""The exchange of keys takes three round trips: TCP's handshake, that of TLS, and the secret."""


@dataclass
class _Arrival:
    at_ns: int = 0
    is_exact: bool = True


class _Member:
    """The `Credential` of every device in a test."""

    def is_revoked(self) -> bool:
        return False

    def is_accepted(self) -> bool:
        return True


class MemoryTransport:
    """The `DatagramTransport` of one node, until the network removes that node."""

    def __init__(self, network: Network, node: BrokerNode, *, is_padded: bool) -> None:
        self.network, self.node, self.is_padded = network, node, is_padded
        self.arrival = _Arrival()
        self.listener: tuple[_Socket, Callable[[Channel, Credential], None]] | None = None
        """The arguments and the result of `listen` that the others need."""

    def listen(
        self, receive: Callable[[bytes, Address], None], add: Callable[[Channel, Credential], None]
    ) -> _Socket:
        self.listener = (socket := _Socket(self, receive, self.arrival)), add
        return socket

    def hosts(self) -> list[str]:
        return ["127.0.0.1"]

    async def fetch_keys(self, origin: str, host: str, port: int) -> tuple[Channel, Credential]:
        del host, port
        await asyncio.sleep(HANDSHAKE_PACKETS * self.network.draw_delay_s())
        node = self.network.nodes.get(origin)
        far = node and node.datagrams.transport
        if not (isinstance(far, MemoryTransport) and far.listener and self.reaches(far)):
            raise ConnectionError("it is cut off")
        secret, (socket, add) = secrets.token_bytes(SECRET_BYTES), far.listener
        add(make_channel(self.node.device, secret, is_origin=True), _Member())
        channel = make_channel(origin, secret, is_origin=False)
        channel.address = socket
        return channel, _Member()

    def open(self, channel: Channel, receive: Callable[[bytes, Address], None]) -> _Socket:
        del channel
        return _Socket(self, receive, _Arrival())

    def reaches(self, far: MemoryTransport) -> bool:
        """Return whether both nodes are running, and in the same partition."""
        network, one, other = self.network, self.node, far.node
        run = all(network.nodes.get(node.device) is node for node in (one, other))
        return run and network.reaches(one.device, other.device)


class _Socket:
    """An `Endpoint`, which is also its own address."""

    def __init__(
        self,
        transport: MemoryTransport,
        receive: Callable[[bytes, Address], None],
        arrival: _Arrival,
    ) -> None:
        self.transport, self._receive, self._arrival = transport, receive, arrival
        self.is_watched = self._is_open = True
        self._waiting: deque[tuple[bytes, _Socket, int]] = deque()

    def set_watched(self, *, is_watched: bool) -> None:
        self.is_watched = is_watched
        if is_watched and self._waiting:
            asyncio.get_running_loop().call_soon(self.read)

    def read(self) -> bool:
        while self._waiting:
            data, sender, self._arrival.at_ns = self._waiting.popleft()
            self._receive(data, sender)
        return True

    def send(self, datagram: Datagram) -> None:
        far: _Socket = datagram.channel.address
        network = self.transport.network
        if self.transport.reaches(far.transport) and not network.draw_loss():
            loop = asyncio.get_running_loop()
            loop.call_later(network.draw_delay_s(), far.arrive, datagram.data, self)

    def close(self) -> None:
        self._is_open = False
        self._waiting.clear()

    def arrive(self, data: bytes, sender: _Socket) -> None:
        """Take a datagram, unless a partition or a kill has come between its ends meanwhile."""
        has_room = self._is_open and len(self._waiting) < WAITING_MAX
        if has_room and self.transport.reaches(sender.transport):
            self._waiting.append((data, sender, time.monotonic_ns()))
            if self.is_watched:
                self.read()
