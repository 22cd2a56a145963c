"""The messages that a bridge receives from its broker."""

from __future__ import annotations

from typing import NamedTuple


class IncomingMessage(NamedTuple):
    """A message that waits for the mesh."""

    topic: str
    """Empty if the mesh cannot carry the message, or if it is a duplicate."""
    payload: bytes
    qos: int
    retained: bool
    packet_id: int
    """0 if the message needs no PUBACK."""
    properties: bytes
    """The message's MQTT 5 properties for subscribers."""
    received_ns: int
    """When the message arrived, on the monotonic clock."""
    is_too_long: bool = False
    """Whether the payload was too long for the mesh and is omitted. A retained value that it replaces is deleted."""
    is_query_result: bool = False
    """Whether the message is the result of a query."""
    is_late: bool = False
    """Whether this is a redelivery (DUP) of a message from before the retained values were reconciled."""
    unread_since_ns: int = 0
    """Since when the message may have waited in the socket; 0 if it has not."""

    @property
    def size_bytes(self) -> int:
        """The memory that payload and properties take."""
        return len(self.payload) + len(self.properties)
