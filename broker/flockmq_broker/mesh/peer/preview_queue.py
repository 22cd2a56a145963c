"""The previews that wait for one neighbour, and those already sent to it (`repair/previews.py`)."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.spread.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position


class PreviewQueue:
    """The state of the previews on one link. It names only origins that have newest events."""

    __slots__ = ("last_request", "review_ns", "sent", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[tuple[EncodedBundle, list[int]]] = deque()
        """The bundles to send, each with the hashes of the topics whose newest events it has."""
        self.sent: dict[str, set[Position]] = {}
        """By origin: the bundles that were queued on this link."""
        self.last_request: dict[str, Position] = {}
        """By origin: where the neighbour's last request for a backlog began."""
        self.review_ns: dict[str, int] = {}
        """By origin: when to send the neighbour the bundles that it has passed without holding them."""

    def drop_waiting(self) -> None:
        """Drop the waiting previews, so that they are queued again once the neighbour reads."""
        for stored, _ in self.waiting:
            self.sent.pop(stored.header.origin, None)
            self.review_ns[stored.header.origin] = 0
        self.waiting.clear()

    def keep_origins(self, origins: set[str]) -> None:
        """Forget what was sent of all other origins."""
        for origin in [each for each in self.sent if each not in origins]:
            del self.sent[origin]
        for origin in [each for each in self.last_request if each not in origins]:
            del self.last_request[origin]
