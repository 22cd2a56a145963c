"""Reads and updates the message expiry interval in encoded MQTT 5 properties, where it always comes first.

It is the only property that the mesh reads: it limits how long a retained value lives.
"""

from __future__ import annotations

from typing import Final

__all__ = ["expiry_ms", "reduce_expiry", "with_expiry"]

_IDENTIFIER: Final = b"\x02"
_END: Final = 5


def with_expiry(seconds: float) -> bytes:
    """Return properties that have this message expiry interval, of at least a second, and nothing else."""
    return _IDENTIFIER + max(1, round(seconds)).to_bytes(4, "big")


def expiry_ms(properties: bytes) -> int:
    """Return the message expiry interval, at least 1; 0 if there is none."""
    if properties[:1] != _IDENTIFIER:
        return 0
    return max(1, int.from_bytes(properties[1:_END], "big") * 1000)


def reduce_expiry(properties: bytes, passed_ms: int) -> bytes:
    """Subtract the time that a message has waited from its message expiry interval, if there is one.

    The time is negative if the wall clock was set back, and then counts as 0.
    """
    if properties[:1] != _IDENTIFIER:
        return properties
    left_s = max(0, int.from_bytes(properties[1:_END], "big") - max(0, passed_ms) // 1000)
    return _IDENTIFIER + left_s.to_bytes(4, "big") + properties[_END:]
