"""Connects a node to the transport of its datagrams (`services/datagrams/`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.link.datagram_channel import Address, Channel, Datagram
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.turn import Turn


class Credential(Protocol):
    """What has entitled another device to a channel."""

    def is_revoked(self) -> bool:
        """Return whether it has been revoked. This is asked for each datagram."""

    def is_accepted(self) -> bool:
        """Return whether it is valid in every respect."""


class Arrival(Protocol):
    """When the last datagram has arrived. `ArrivalTimes` has the details."""

    at_ns: int
    is_exact: bool


class Endpoint(Protocol):
    """A socket for datagrams. `DatagramSocket` has the details."""

    is_watched: bool

    def set_watched(self, *, is_watched: bool) -> None:
        """Set whether a datagram is passed on at once, or waits for `read`."""

    def read(self) -> bool:
        """Pass on the datagrams that have arrived. Return whether these were all."""

    def send(self, datagram: Datagram) -> None:
        """Send a datagram, or lose it."""

    def close(self) -> None:
        """Close the socket."""


class DatagramTransport(Protocol):
    """Gives a device its sockets and keys: over UDP and TLS (`services/datagrams/udp.py`), or in a test's memory."""

    @property
    def is_padded(self) -> bool:
        """Whether the device's links hide its traffic, so that it must send no datagrams."""

    @property
    def arrival(self) -> Arrival:
        """The arrival of the datagram that the socket of `listen` is passing on."""

    def listen(
        self, receive: Callable[[bytes, Address], None], add: Callable[[Channel, Credential], None]
    ) -> Endpoint:
        """Open the origin's socket, and grant keys, passing each new channel to `add`. Raises OSError."""

    def hosts(self) -> list[str]:
        """Return the IP addresses at which the device listens."""

    async def fetch_keys(self, origin: str, host: str, port: int) -> tuple[Channel, Credential]:
        """Return a new channel to an origin. Raises as `keys.fetch_keys` does."""

    def open(self, channel: Channel, receive: Callable[[bytes, Address], None]) -> Endpoint:
        """Open a receiver's socket for a channel. Raises OSError."""


class Datagrams:
    """Connects a node's datagram sender and receiver to its sockets and its message delivery."""

    def __init__(self, mesh: Mesh, turn: Turn) -> None:
        self.sender, self.receiver = mesh.datagram_sender, mesh.datagram_receiver
        self.transport: DatagramTransport | None = None
        """Set before the device's parts start. Without one, all values take the links."""
        self._mesh, self._turn = mesh, turn

    def send_with(self, send: Callable[[Datagram], None]) -> None:
        """Register the function that transmits outgoing datagrams. It runs just before a turn's frames are written."""
        self._turn.send_datagram = send

    def deliver(self) -> None:
        """Deliver what the receiver has just got to this device's subscribers."""
        if self._mesh.events or self._mesh.muting.needs_review:
            self._turn.on_datagram()
