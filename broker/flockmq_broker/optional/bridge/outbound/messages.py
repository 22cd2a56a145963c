"""The messages that a bridge sends to its broker, and the tickets that track their entries in the delivery log."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from flockmq_broker.optional.bridge.outbound.gaps import GapFetch
    from flockmq_broker.storage.delivery_log.entry import LogEntry


class SendTicket(msgspec.Struct, gc=False):
    """Tracks one delivery-log entry on its way to the broker.

    Its times are on the monotonic clock, so setting the wall clock does not age it.
    """

    entry: LogEntry
    logged_ms: int
    read_ms: int
    fetch: GapFetch | None = None
    """The gap that the entry was fetched for; None if this device logged the entry itself."""
    is_done: bool = False
    """Whether this gateway has finished with the entry."""
    is_sent: bool = False
    """Whether other gateways need not send it either, because the broker has accepted or rejected it."""
    is_rejected: bool = False
    """Whether the message is lost, because the broker has rejected it."""


class OutgoingMessage(msgspec.Struct, frozen=True, gc=False):
    """A message for the foreign broker."""

    topic: str
    payload: bytes
    retained: bool
    properties: bytes = b""
    """The message's MQTT 5 properties."""
    expires_ms: int = 0
    """When the message expires, on the monotonic clock; 0 if it does not."""
    is_retained_there: bool = False
    """Whether the broker retains the message although the mesh does not."""
    ticket: SendTicket | None = None
    """Marked as done when the message leaves the queue; None if the message is not from the log."""
