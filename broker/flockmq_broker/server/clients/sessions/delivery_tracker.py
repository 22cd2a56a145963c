"""The interface through which session migration follows the messages of one session."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.server.ingress import MessageSource
    from flockmq_broker.storage.delivery_log.entry import GlobalId


class DeliveryTracker(ABC):
    """Follows the QoS 1 and 2 messages of a session that can migrate."""

    @abstractmethod
    def admits(
        self, topic: str, payload: bytes, global_id: GlobalId, source: MessageSource | None
    ) -> bool:
        """Return whether the session gets a message from the mesh: not if it has had it on another device."""

    @abstractmethod
    def is_acknowledged(self, topic: str, payload: bytes, global_id: GlobalId) -> bool:
        """Return whether the client has had a message of its backlog on another device, so that it is skipped."""

    @abstractmethod
    def has_imported(self, gap: tuple[Stream, Position, Position]) -> bool:
        """Return whether the session has all its messages in a range of a stream from other devices."""

    @abstractmethod
    def on_lost(self) -> None:
        """Note that the session has lost messages which another session of its client may have."""

    @abstractmethod
    def on_subscribed(self, topic_filter: str) -> None:
        """Note a SUBSCRIBE to a filter, even if the session had that filter already."""

    @abstractmethod
    def on_queued(self, serial: int, global_id: GlobalId | None) -> None:
        """Record the journal serial of a message that has entered the session's queue or window."""
