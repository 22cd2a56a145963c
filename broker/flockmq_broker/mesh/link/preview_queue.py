"""Tracks the previews for one neighbour: copies of the newest obstacle events, which are sent ahead of a backlog."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position


class PreviewQueue:
    """The early copies of obstacle events that are queued or sent on one link, for origins that still have events."""

    __slots__ = ("last_request", "review_ns", "sent", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[tuple[EncodedBundle, list[int]]] = deque()
        """The bundles to send, each with the hashes of the topics whose newest events it has."""
        self.sent: dict[str, set[Position]] = {}
        """By origin: the bundles that were queued on this link."""
        self.last_request: dict[str, Position] = {}
        """By origin: where the neighbour's last request for a backlog began."""
        self.review_ns: dict[str, int] = {}
        """By origin: when to send the neighbour the newest obstacle events that it lacks and will not request."""

    def drop_waiting(self) -> None:
        """Drop the waiting previews, so that they are queued again once the neighbour accepts data."""
        for stored, _ in self.waiting:
            self.sent.pop(stored.header.origin, None)
            self.review_ns[stored.header.origin] = 0
        self.waiting.clear()

    def keep_origins(self, origins: set[str]) -> None:
        """Forget the sent previews and the last requests of all origins that are not in `origins`."""
        for origin in [origin for origin in self.sent if origin not in origins]:
            del self.sent[origin]
        for origin in [origin for origin in self.last_request if origin not in origins]:
            del self.last_request[origin]
