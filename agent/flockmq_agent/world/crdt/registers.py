"""Last-writer-wins register: keeps the newest of several values.

Values are ordered by (rank, clock, origin), exactly like the broker's retained map, so that both always agree. Every
write should have its own version. If two have the same, as from a device cloned with its disk, the greater payload
wins, so that devices still agree. Source: Shapiro et al. 2011, LWW-register; the clock is hybrid logical (Kulkarni et
al. 2014).
"""

from typing import Generic, TypeVar

import msgspec

ValueT = TypeVar("ValueT")


RegisterVersion = tuple[int, int, str]
"""The order of the writes to a register: (rank, clock, origin); the greater is newer. The writer's application chooses
the rank, the clock is hybrid logical, and the origin makes the version unique.
"""


class Register(msgspec.Struct, Generic[ValueT], frozen=True, gc=False):
    """A value with its version and payload."""

    version: RegisterVersion
    payload: bytes
    """The payload as published; empty if this register is the tombstone of a deletion."""
    value: ValueT | None
    """The decoded payload; None for a tombstone."""

    def is_newer_than(self, other: "Register[ValueT]") -> bool:
        """Return whether this register replaces `other`."""
        if self.version == other.version:
            return self.payload > other.payload
        return self.version > other.version

    def join(self, other: "Register[ValueT]") -> "Register[ValueT]":
        """Return the newer of the two."""
        return other if other.is_newer_than(self) else self

    def canonical(self) -> bytes:
        """Return the payload, which is equal on all devices that hold this value."""
        return self.payload
