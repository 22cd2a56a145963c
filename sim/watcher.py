"""The interface for checkers and recorders, which observe a simulation without changing it."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent, Gap, MeshChanges
    from flockmq_broker.mesh.wire.bundle import Position

__all__ = ["CrashKind", "PublishedMessage", "Watcher"]


class CrashKind(StrEnum):
    """How a device crashed."""

    KILLED = "killed"
    """The process was killed. The disk keeps every commit."""
    POWER = "power"
    """The power failed. Commits since the last checkpoint are lost."""
    DISK = "disk"
    """The disk is lost."""


@dataclass(slots=True)
class PublishedMessage:
    """A message that a device has accepted for publishing."""

    serial: int
    """The number of the message in this simulation, from 1."""
    origin: str
    at_ns: int
    topic: str
    qos: int
    retained: bool
    priority: int
    lifetime_ms: int
    clock: int
    rank: int = 0
    deletes: bool = False
    to: str = ""
    """The destination of a unicast message; empty for all others."""
    acknowledged: bool = False
    forgotten: bool = False
    """Whether the origin has lost the stored message, with its disk or in a power cut."""
    positions: list[tuple[int, Position]] = field(default_factory=list)
    """The (lane, position) pairs under which its origin stored it. There are more after its incarnation was raised."""

    def expired(self, now_ns: int) -> bool:
        """Return whether the message may have expired on some device."""
        return self.lifetime_ms > 0 and now_ns >= self.at_ns + self.lifetime_ms * 1_000_000


class Watcher:
    """Receives everything that happens. Each method does nothing by default."""

    def published(self, now_ns: int, message: PublishedMessage) -> None:
        """A device accepted a message, which is not stored yet."""

    def committed(self, now_ns: int, device: str, changes: MeshChanges) -> None:
        """A device stored the changes of a turn."""

    def checkpointed(self, device: str) -> None:
        """A device synced its disk, so its commits so far survive a power cut."""

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """A device delivered messages to its subscribers."""

    def undelivered(self, device: str, event: DeliveryEvent) -> None:
        """A device crashed after it had stored these messages as passed, and before it delivered them."""

    def lost(self, now_ns: int, device: str, gap: Gap) -> None:
        """A device reported lost messages."""

    def dying(self, device: str) -> None:
        """A device is about to stop."""

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """A device has stopped."""

    def booted(self, now_ns: int, device: str) -> None:
        """A device boots."""
