"""Compacted tombstones: how a device remembers deletions of retained values for over a year, in little memory.

A device that was off for weeks may return with a value that the fleet has deleted. That the others lack the value does
not prove a deletion, since it may also have been written in isolation. Only a tombstone proves it. So a tombstone that
leaves the retained map, by age (`horizon.py`) or by eviction, is compacted to 24 bytes: its stamp, the hash of its
topic, and its rank. It *covers*, and so deletes, each entry of that topic with neither a later stamp nor a higher rank.

Compacted tombstones are kept in buckets by topic hash. A bucket is one byte string, ordered by stamp, and evicts its
oldest tombstone when it is full. Objects in a dictionary would take five times the memory. The store keeps the same
byte strings, and changes them with the same function.

A value that expires leaves a tombstone too, and short-lived keys can leave a million a day. So a writer marks a value's
stamp as *transient* if the value expires and, as far as the writer knows, replaces nothing that would have lasted
longer. Its tombstone still covers older values, but a full bucket evicts it before those of real deletions. The mark is
in the stamp so that all devices agree on it.

Two tombstones of a topic merge into the greater stamp and the greater rank, so devices that exchange them converge
(`tombstone_exchange.py`). Devices compare one checksum for each day, because an absent device misses whole days.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from typing import Final

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, is_transient
from flockmq_broker.mesh.limits import (
    CLOCK_MAX,
    TOMBSTONE_BUCKETS,
    TOMBSTONE_DAYS,
    TOMBSTONES_PER_BUCKET,
)
from flockmq_broker.mesh.wire.bundle import INTEGER_MAX
from flockmq_broker.mesh.wire.hashes import HASH_MASK

CompactedTombstone = tuple[int, int, int]
"""A remembered deletion of a retained value, as (clock, topic hash, rank)."""

TRANSIENT_RESERVE: Final = 16
"""How many tombstones of expired values a full bucket evicts only by age, rather than first. Without them, a bucket
full of old deletions would forget each expiry at once. Deletions keep 416 places, over three standard deviations above
a year's."""

_ROW: Final = struct.Struct(">QQQ")
TOMBSTONE_BYTES: Final = 24
_LOGICAL_AT: Final = 6
_KEY_AT: Final = 8
_MAY_BE_TRANSIENT: Final = bytes([is_transient(high << 8 | 1) for high in range(256)])
"""A lookup table by the high byte of a stamp's logical part: 1 if `is_transient` holds when the lowest bit is set."""
_DAY: Final = (24 * 3600 * 1000) << LOGICAL_BITS
_SUM_MASK: Final = (1 << 32) - 1


def is_valid_tombstone(tombstone: CompactedTombstone) -> bool:
    """Return whether the fields of a tombstone from another device are within their limits."""
    clock, key, rank = tombstone
    return 0 < clock < CLOCK_MAX and 0 <= key <= HASH_MASK and 0 <= rank <= INTEGER_MAX


def bucket_of(key: int) -> int:
    """Return the number of the bucket for a topic hash."""
    return key % TOMBSTONE_BUCKETS


def with_tombstone(bucket: bytes, tombstone: CompactedTombstone) -> bytes:
    """Return a bucket with a tombstone merged into it. If the bucket was full, one tombstone is evicted."""
    return _evict(_insert(bucket, tombstone))[0]


def _insert(bucket: bytes, tombstone: CompactedTombstone) -> bytes:
    clock, key, rank = tombstone
    if (at := _offset_of(bucket, key)) >= 0:
        known_clock, _, known_rank = _ROW.unpack_from(bucket, at)
        clock, rank = max(clock, known_clock), max(rank, known_rank)
        bucket = bucket[:at] + bucket[at + TOMBSTONE_BYTES :]
    row, offsets = _ROW.pack(clock, key, rank), range(0, len(bucket), TOMBSTONE_BYTES)
    at = TOMBSTONE_BYTES * bisect_left(
        offsets, row, key=lambda offset: bucket[offset : offset + TOMBSTONE_BYTES]
    )
    return b"".join((bucket[:at], row, bucket[at:]))


def _evict(bucket: bytes) -> tuple[bytes, bytes]:
    """Evict one tombstone if a bucket is overfull. Return the bucket, and the evicted bytes, which may be empty."""
    if len(bucket) <= TOMBSTONES_PER_BUCKET * TOMBSTONE_BYTES:
        return bucket, b""
    at = _first_to_evict(bucket, TRANSIENT_RESERVE + 1)
    return bucket[:at] + bucket[at + TOMBSTONE_BYTES :], bucket[at : at + TOMBSTONE_BYTES]


def _first_to_evict(bucket: bytes, transient_min: int) -> int:
    """Return the offset of the oldest tombstone. Expired values go first if there are at least `transient_min`."""
    # This applies `is_transient` to whole columns of bytes, since a loop over the rows would slow each eviction.
    high = bucket[_LOGICAL_AT::TOMBSTONE_BYTES].translate(_MAY_BE_TRANSIENT)
    low = bucket[_LOGICAL_AT + 1 :: TOMBSTONE_BYTES]
    flags = (int.from_bytes(high, "big") & int.from_bytes(low, "big")).to_bytes(len(low), "big")
    return flags.find(1) * TOMBSTONE_BYTES if flags.count(1) >= transient_min else 0


def _offset_of(bucket: bytes, key: int) -> int:
    """Return the offset of a topic's tombstone in a bucket; negative if it has none."""
    key_bytes = key.to_bytes(8, "big")
    at = bucket.find(key_bytes)
    while at >= 0 and at % TOMBSTONE_BYTES != _KEY_AT:
        at = bucket.find(key_bytes, at + 1)
    return at - _KEY_AT


def _day_of(clock: int) -> int:
    return clock // _DAY % TOMBSTONE_DAYS


class CompactedTombstones:
    """The compacted tombstones of one device, with the checksums by which neighbours compare them.

    Args:
        buckets: The stored buckets, by number.
    """

    __slots__ = ("_buckets", "_newest", "fingerprint", "sums", "unstored")

    def __init__(self, buckets: dict[int, bytes]) -> None:
        self._buckets = buckets
        self._newest = 0
        """The greatest stamp of any tombstone. Nearly all values are later, and need no search."""
        self.fingerprint = 0
        """The checksum of all tombstones. It is a sum, and so does not depend on their order."""
        self.sums: dict[int, int] = {}
        """The checksum of each day's tombstones, by the day modulo TOMBSTONE_DAYS."""
        self.unstored: list[CompactedTombstone] = []
        """The tombstones that were added since the last commit."""
        for bucket in buckets.values():
            for tombstone in _ROW.iter_unpack(bucket):
                self._count(tombstone, 1)

    def get(self, key: int) -> CompactedTombstone | None:
        """Return the tombstone of a topic hash, or None."""
        bucket = self._buckets.get(bucket_of(key), b"")
        at = _offset_of(bucket, key)
        return _ROW.unpack_from(bucket, at) if at >= 0 else None

    def reaches(self, clock: int) -> bool:
        """Return whether any tombstone has this stamp or a later one, and so could delete an entry with this stamp."""
        return clock <= self._newest

    def covers(self, key: int, rank: int, clock: int) -> bool:
        """Return whether a version of a topic was deleted."""
        tombstone = self.get(key)
        return tombstone is not None and clock <= tombstone[0] and rank <= tombstone[2]

    def complete_since(self, key: int) -> int:
        """Return the stamp before which a topic's tombstone may have been evicted; 0 if its bucket is not full."""
        bucket = self._buckets.get(bucket_of(key), b"")
        if len(bucket) < TOMBSTONES_PER_BUCKET * TOMBSTONE_BYTES:
            return 0
        return int(_ROW.unpack_from(bucket, _first_to_evict(bucket, TRANSIENT_RESERVE))[0])

    def take_unstored(self) -> list[CompactedTombstone]:
        """Return the tombstones that were added since the last commit."""
        unstored, self.unstored = self.unstored, []
        return unstored

    def add(self, tombstone: CompactedTombstone) -> None:
        """Remember a deletion."""
        key = tombstone[1]
        before = self._buckets.get(bucket_of(key), b"")
        after, evicted = _evict(_insert(before, tombstone))
        if after == before:
            return
        if len(after) == len(before):
            # It has replaced the topic's earlier tombstone, or evicted another.
            self._count(self.get(key) or _ROW.unpack(evicted), -1)
        self._buckets[bucket_of(key)] = after
        self._count(_ROW.unpack_from(after, _offset_of(after, key)), 1)
        self.unstored.append(tombstone)

    def numbers(self) -> list[int]:
        """Return the numbers of the buckets that have tombstones."""
        return list(self._buckets)

    def of_days(self, number: int, days: set[int]) -> list[CompactedTombstone]:
        """Return the tombstones in a bucket that are of the given days, which are numbered as in `sums`."""
        return [row for row in _ROW.iter_unpack(self._buckets[number]) if _day_of(row[0]) in days]

    def _count(self, tombstone: CompactedTombstone, sign: int) -> None:
        clock, key, rank = tombstone
        day, mark = _day_of(clock), sign * (clock + (clock >> 32) + key + rank)
        self.sums[day] = (self.sums.get(day, 0) + mark) & _SUM_MASK
        self.fingerprint = (self.fingerprint + mark) & _SUM_MASK
        self._newest = max(self._newest, clock)
