"""Reads and updates the expiry in encoded MQTT 5 properties, where the message expiry interval always comes first.

The expiry is all that the mesh reads of the properties: it limits how long a message or a retained value lives.

MQTT counts the interval in seconds. A leased message (`node/leases.py`) needs milliseconds, so the user property
`lease` follows its interval: `{left} {until} {fallback}`. `left` is the remaining time in milliseconds, and `until` its
end on the publisher's monotonic clock; both have a fixed width. Every queue that uses this module honours `left`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

FALLBACK_BYTES_MAX: Final = 1_024
"""The longest fallback of a lease. It travels with every message, and a motor's JSON takes some tens of bytes."""

_IDENTIFIER: Final = b"\x02"
_END: Final = 5
_LEASE_NAME: Final = b"\x26\x00\x05lease"
_LEASE_AT: Final = _END + len(_LEASE_NAME) + 2
_LEFT_END: Final = _LEASE_AT + 7
_NUMBERS: Final = re.compile(rb"([0-9]{7}) ([0-9]{15}) ")


class Lease(NamedTuple):
    """How long a message holds, and what replaces it afterwards."""

    left_ms: int
    """The remaining time, less than 10**7 ms."""
    until_ms: int
    """When the lease ends, on the publisher's monotonic clock."""
    fallback: bytes
    """The payload that replaces the message when the lease ends, as UTF-8 text."""


def with_expiry(seconds: float) -> bytes:
    """Return properties that have this message expiry interval, of at least a second, and nothing else."""
    return _IDENTIFIER + max(1, round(seconds)).to_bytes(4, "big")


def with_lease(lease: Lease) -> bytes:
    """Return properties that have a lease, and a message expiry interval that is no shorter."""
    text = b"%07d %015d %s" % lease
    interval = with_expiry((lease.left_ms + 999) // 1000)
    return interval + _LEASE_NAME + len(text).to_bytes(2, "big") + text


def read_lease(properties: bytes) -> Lease | None:
    """Return the lease in these properties; None if there is none, or a malformed one."""
    if not properties.startswith(_LEASE_NAME, _END) or properties[:1] != _IDENTIFIER:
        return None
    end = _LEASE_AT + int.from_bytes(properties[_LEASE_AT - 2 : _LEASE_AT], "big")
    numbers = _NUMBERS.match(properties, _LEASE_AT, end)
    if numbers is None or end - numbers.end() > FALLBACK_BYTES_MAX:
        return None
    return Lease(int(numbers[1]), int(numbers[2]), properties[numbers.end() : end])


def without_lease(properties: bytes) -> bytes:
    """Return the encoded properties with every lease removed."""
    while read_lease(properties) is not None:
        end = _LEASE_AT + int.from_bytes(properties[_LEASE_AT - 2 : _LEASE_AT], "big")
        properties = properties[:_END] + properties[end:]
    return properties


def expiry_ms(properties: bytes) -> int:
    """Return the time until a message expires, at least 1; 0 if it does not."""
    if properties[:1] != _IDENTIFIER:
        return 0
    interval_ms = int.from_bytes(properties[1:_END], "big") * 1000
    lease = read_lease(properties)
    return max(1, interval_ms if lease is None else min(interval_ms, lease.left_ms))


def reduce_expiry(properties: bytes, elapsed_ms: int) -> bytes:
    """Subtract the time that a message has waited from its message expiry interval and its lease, if it has them.

    The time is negative if the wall clock was set back, and then counts as 0.
    """
    if properties[:1] != _IDENTIFIER:
        return properties
    elapsed_ms = max(0, elapsed_ms)
    left_s = max(0, int.from_bytes(properties[1:_END], "big") - elapsed_ms // 1000)
    rest = properties[_END:]
    if elapsed_ms and (lease := read_lease(properties)) is not None:
        left = b"%07d" % max(0, lease.left_ms - elapsed_ms)
        rest = properties[_END:_LEASE_AT] + left + properties[_LEFT_END:]
    return _IDENTIFIER + left_s.to_bytes(4, "big") + rest
