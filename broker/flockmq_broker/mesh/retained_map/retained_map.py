"""The retained map: a last-writer-wins map from topics to values that converges on all devices.

The greatest (rank, clock, origin) wins. An empty payload is a deletion, and stays as a tombstone, so that an older
value which arrives late does not return. Rank comes first because some topics have an order of their own, such as a
model manifest's counter, and the map must agree with that order. Tombstones below the horizon (`horizon.py`) are
compacted (`compacted_tombstones.py`), and so are those that are evicted.

The map has four groups, each with its own quota: user programs, flockmq's own topics, control, and tables. So no
program can crowd out a revocation or a status. The quotas are enforced where a message is published. A map that merges
two partitions of a fleet may hold more. Beyond a much higher limit the oldest values are evicted, program values first
and control values last. The rule is the same everywhere, so two maps that have seen the same entries are equal.

Entries with equal versions are assumed to have equal values, because a version identifies one publish. Only a large
value may be missing: a tombstone with the same version serves as its placeholder until the value arrives.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, insort
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.clocks.clock import LARGE_MARK, is_transient
from flockmq_broker.mesh.limits import (
    CLOCK_MAX,
    MS,
    PROOFS_BYTES_MAX,
    PROOFS_CONTROL_BYTES_MAX,
    RETAINED_ENTRIES_MAX,
    RETAINED_MERGED_BYTES_MAX,
    RETAINED_MERGED_TOPICS_MAX,
    TOMBSTONES_MIN,
)
from flockmq_broker.mesh.retained_map.compacted_tombstones import CompactedTombstones
from flockmq_broker.mesh.retained_map.quotas import (
    CONTROL,
    OWN,
    PROGRAMS,
    TABLES,
    QuotaUsage,
    RetainedQuotas,
    is_of_users,
    quota_group_of,
)
from flockmq_broker.mesh.retained_map.ranges import RangeTree
from flockmq_broker.mesh.wire.bundle import FLAG_RETAINED, QOS_SHIFT, message_of
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.pieces import digest_of

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator

    from flockmq_broker.mesh.retained_map.ranges import Range
    from flockmq_broker.mesh.wire.bundle import Message

_LAST: Final = "\U0010ffff"
"""Sorts after every character that a topic may continue with."""

Version = tuple[int, int, str]
"""The version of a retained value, as (rank, clock, origin). The greatest version of a topic wins."""
Row = tuple[int, int, int, str]
"""(topic hash, rank, clock, origin): an entry without its value."""


class RetainedEntry(NamedTuple):
    """A topic's retained value, or its tombstone if the payload is empty."""

    rank: int
    clock: int
    origin: str
    payload: bytes
    qos: int
    properties: bytes = b""
    """The value's MQTT 5 properties; see `Message.properties`."""

    @property
    def size_bytes(self) -> int:
        """The size of the value."""
        return len(self.payload) + len(self.properties)

    @property
    def version(self) -> Version:
        """The sort key among entries of the same topic."""
        return (self.rank, self.clock, self.origin)


def entry_of(origin: str, message: Message) -> RetainedEntry:
    """Convert a retained message to a map entry."""
    return RetainedEntry(
        message.rank, message.clock, origin, message.payload, message.qos, message.properties
    )


def retained_message(topic: str, entry: RetainedEntry) -> Message:
    """Convert a map entry to a retained message."""
    flags = entry.qos << QOS_SHIFT | FLAG_RETAINED
    return message_of(entry.clock, flags, 0, entry.rank, topic, entry.payload, entry.properties)


class Proof(NamedTuple):
    """The bundle that published a value, with its origin's integrity tag."""

    head: bytes
    body: bytes


class Comparison(NamedTuple):
    """The differences between this map and a neighbour's in one range."""

    newer_here: list[str]
    """Topics of which the neighbour has an older version."""
    only_here: list[str]
    newer_there: list[int]
    """Hashes of topics of which this map has an older version."""
    only_there: list[int]


def _reversed(text: str) -> str:
    return text[::-1]


def _mark(topic: str, entry: RetainedEntry) -> int:
    return text_hash(f"{topic}\0{entry.rank}\0{entry.clock}\0{entry.origin}")


def _is_deletion(entry: RetainedEntry) -> bool:
    """Return whether an entry is a tombstone that cannot be the placeholder of a large value."""
    return not entry.payload and entry.clock & LARGE_MARK != LARGE_MARK


def _eviction_row(topic: str, entry: RetainedEntry) -> tuple[int, Version, str]:
    """Return an entry's sort key for eviction: tombstones come first, then values by quota group and version."""
    group = quota_group_of(topic)
    order = PROGRAMS if is_of_users(group) else group  # all devices must evict in one order
    return (1 + order if entry.payload else 0, entry.version, topic)


class _Proofs:
    """The signed bundles that prove who published retained values, by topic, the oldest first."""

    __slots__ = ("bundles", "size_bytes")

    def __init__(self) -> None:
        self.bundles: dict[str, Proof] = {}
        self.size_bytes = 0

    def put(self, topic: str, proof: Proof, bytes_max: int) -> None:
        """Add a proof, and remove the oldest ones beyond the limit."""
        self.forget(topic)
        self.bundles[topic] = proof
        self.size_bytes += len(proof.head) + len(proof.body)
        while self.size_bytes > bytes_max:
            self.forget(next(iter(self.bundles)))

    def forget(self, topic: str) -> None:
        """Remove a proof, if there is one."""
        proof = self.bundles.pop(topic, None)
        if proof is not None:
            self.size_bytes -= len(proof.head) + len(proof.body)


class RetainedMap:
    """Maps topics to entries, and keeps fingerprints of topic ranges.

    Args:
        compacted: The stored buckets of compacted tombstones; None for a map that is not replicated, and so needs none.
    """

    __slots__ = (
        "_ahead",
        "_ahead_of",
        "_bytes",
        "_entries",
        "_evicted",
        "_expiring",
        "_keeps_compacted",
        "_oldest",
        "_proofs",
        "_quotas",
        "_ranges",
        "_sorted",
        "_sorted_by_end",
        "compacted",
        "discarded",
        "horizon",
        "live",
        "missing",
    )

    def __init__(self, compacted: dict[int, bytes] | None = None) -> None:
        self.compacted = CompactedTombstones({} if compacted is None else compacted)
        self._keeps_compacted = compacted is not None
        self._entries: dict[str, RetainedEntry] = {}
        self._ranges = RangeTree()
        self._quotas = RetainedQuotas()
        """The usage of each quota group. Tombstones use no quota, and only count towards the map's total size."""
        self._bytes = 0
        self._proofs = (_Proofs(), _Proofs())
        """The proofs of control topics, and the proofs of all other topics."""
        self._expiring: dict[str, int] = {}
        """By topic: when its value expires, on the monotonic clock."""
        self._ahead: set[str] = set()
        self._ahead_of = CLOCK_MAX
        """The stamp of the last `stamped_after` query. The cache `_ahead` includes every topic with a later stamp."""
        self._evicted: list[str] = []
        self._oldest: list[tuple[int, Version, str]] | None = None
        """Heap of the next entries to evict. Only exists while the map is nearly full; rows may be out of date."""
        self._sorted: list[str] | None = None
        """All topics in order; None until they are first needed."""
        self._sorted_by_end: list[str] | None = None
        """All topics in the order of their reversed texts; None until they are first needed."""
        self.discarded = 0
        """Values evicted since the start, not counting tombstones."""
        self.horizon = 0
        """The tombstone horizon: tombstones with a lower stamp have been compacted."""
        self.live = 0
        """The number of entries that are not tombstones."""
        self.missing: dict[str, bytes] = {}
        """Topics whose large value has not arrived, so that their entries are placeholders. Each maps to the digest of
        the previous value, since only the stamp may have changed."""

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, topic: str) -> bool:
        return topic in self._entries

    @property
    def hash(self) -> int:
        """The fingerprint of the whole map."""
        return self._ranges.total

    def get(self, topic: str) -> RetainedEntry | None:
        """Return the entry of a topic, which may be a tombstone."""
        return self._entries.get(topic)

    def items(self) -> Iterator[tuple[str, RetainedEntry]]:
        """Iterate over all entries, tombstones included."""
        return iter(self._entries.items())

    def beginning_with(self, text: str) -> Iterable[tuple[str, RetainedEntry]]:
        """Return the entries whose topics start with a prefix, tombstones included."""
        if not text:
            return self._entries.items()
        topics = self.sorted_topics()
        first = bisect_left(topics, text)
        last = bisect_left(topics, text + _LAST, first)
        return [(topic, self._entries[topic]) for topic in topics[first:last]]

    def sorted_topics(self) -> list[str]:
        """Return all topics in order, those of tombstones included. The caller must not change the list."""
        if self._sorted is None:
            self._sorted = sorted(self._entries)
        return self._sorted

    def stamped_after(self, clock: int) -> dict[str, bool]:
        """Return the users' topics that are stamped later than `clock`, and for each whether it is deleted.

        Repeated calls search the whole map only if `clock` has decreased.
        """
        topics = self._entries if clock < self._ahead_of else self._ahead
        self._ahead = {topic for topic in topics if self._entries[topic].clock > clock}
        self._ahead_of = clock
        return {
            topic: not self._entries[topic].payload
            for topic in self._ahead
            if is_of_users(quota_group_of(topic))
        }

    def ending_with(self, text: str) -> list[str]:
        """Return the topics that end with a text, those of tombstones included."""
        if self._sorted_by_end is None:
            self._sorted_by_end = sorted(self._entries, key=_reversed)
        topics, end = self._sorted_by_end, _reversed(text)
        first = bisect_left(topics, end, key=_reversed)
        return topics[first : bisect_left(topics, end + _LAST, first, key=_reversed)]

    def has_room(
        self, topic: str, payload: bytes, properties: bytes = b"", writer: str = ""
    ) -> bool:
        """Return whether a message fits the quotas (`RetainedQuotas.fits`). A deletion always does."""
        present, size = self._entries.get(topic), len(payload) + len(properties)
        present_size = present.size_bytes if present is not None and present.payload else None
        return not payload or self._quotas.fits(topic, size, present_size, writer)

    def drops_when_full(self, topic: str) -> bool:
        """Return whether a topic's value must be deleted if a newer value exceeds the quota.

        A program's old value must be deleted, or late subscribers would mistake it for the current value. On flockmq's
        own topics an old value is better than none: counts are merged, and an old revocation list still names revoked
        devices.
        """
        present = self._entries.get(topic)
        return present is not None and bool(present.payload) and is_of_users(quota_group_of(topic))

    def quota_usage(self) -> tuple[QuotaUsage, ...]:
        """Return the usage of each quota group: programs, flockmq's own topics, control, tables."""
        usage = self._quotas.usage
        return usage(PROGRAMS), usage(OWN), usage(CONTROL), usage(TABLES)

    def merge(self, topic: str, entry: RetainedEntry) -> bool:
        """Store an entry if it is newer than the current one or fills a placeholder. Return whether it was stored.

        If the map is too full, the oldest tombstones are evicted, then the oldest values of the first quota group that
        has any. The new entry itself may be evicted.
        """
        present = self._entries.get(topic)
        fills = False
        if present is not None and entry[:3] <= present[:3]:
            fills = entry[:3] == present[:3] and topic in self.missing and bool(entry.payload)
            if not fills:
                return False
        if present is None and entry.clock < self.horizon and _is_deletion(entry):
            self._compact(topic, entry)
            return False
        key = text_hash(topic)
        if present is None and not self._resolve_hash_collision(key, topic, entry):
            return False
        before = self.missing.get(topic, b"")
        if present is not None:
            self._count(topic, present, -1)
            if not fills:
                self._forget_proof(topic)
        else:
            self._index(topic)
        self._entries[topic] = entry
        if entry.clock > self._ahead_of:
            self._ahead.add(topic)
        self._ranges.put(key, topic, _mark(topic, entry))
        self._count(topic, entry, 1)
        if topic in self.missing and present is not None:
            self.missing[topic] = digest_of(present.payload) if present.payload else before
        if self._oldest is not None:
            heapq.heappush(self._oldest, _eviction_row(topic, entry))
        self._evict()
        return topic in self._entries

    def take_evicted(self) -> list[str]:
        """Return and clear the topics evicted since the last call."""
        evicted, self._evicted = self._evicted, []
        return evicted

    def drop(self, topic: str) -> None:
        """Remove a topic without leaving a tombstone."""
        entry = self._entries.pop(topic)
        if self._sorted is not None:
            del self._sorted[bisect_left(self._sorted, topic)]
        if self._sorted_by_end is not None:
            del self._sorted_by_end[
                bisect_left(self._sorted_by_end, _reversed(topic), key=_reversed)
            ]
        self._ahead.discard(topic)
        self._forget_proof(topic)
        self._ranges.remove(text_hash(topic))
        self._count(topic, entry, -1)

    def schedule_expiry(self, topic: str, published_ns: int) -> None:
        """Schedule the expiry of a topic's value, if the value has an expiry interval.

        `published_ns` is when the value was published, on the monotonic clock: its stamp may be wrong by years.
        """
        entry = self._entries.get(topic)
        if entry is not None and (lifetime_ms := expiry_ms(entry.properties)):
            self._expiring[topic] = published_ns + lifetime_ms * MS

    def expires_ns(self, topic: str) -> int | None:
        """Return when a topic's value expires, on the monotonic clock; None if it does not."""
        return self._expiring.get(topic)

    def has_expired(self, topic: str) -> bool:
        """Return whether the entry of a value that was merged has become a tombstone."""
        return not self._entries[topic].payload and topic not in self.missing

    def left_ms(self, topic: str, now_ns: int) -> int:
        """Return the remaining lifetime of a topic's value; 0 if it has expired or never does."""
        return max(0, self._expiring.get(topic, now_ns) - now_ns) // MS

    def current_properties(self, topic: str, now_ns: int) -> bytes:
        """Return the properties of a topic's value, with the expiry interval reduced to the remaining time."""
        properties = self._entries[topic].properties
        if (expires_ns := self._expiring.get(topic)) is None:
            return properties
        return reduce_expiry(properties, expiry_ms(properties) - (expires_ns - now_ns) // MS)

    def pass_time(self, ms: int) -> None:
        """Bring all expiry times forward by the time the machine was suspended, which monotonic time omits."""
        for topic in self._expiring:
            self._expiring[topic] -= ms * MS

    def expire(self, now_ns: int) -> list[str]:
        """Turn expired values into tombstones, and return their topics.

        The versions stay the same, so the maps agree although each device expires values independently.
        """
        if not self._expiring:
            return []
        expired = [topic for topic, expires_ns in self._expiring.items() if expires_ns < now_ns]
        for topic in expired:
            entry = self._entries[topic]
            self._count(topic, entry, -1)
            self._entries[topic] = entry = entry._replace(payload=b"", properties=b"")
            self._count(topic, entry, 1)
            if self.missing.pop(topic, None) is not None:
                # Nothing else tells this tombstone from a placeholder.
                self._compact(topic, entry)
            if self._oldest is not None:
                heapq.heappush(self._oldest, _eviction_row(topic, entry))
        return expired

    def revive(self, topic: str, entry: RetainedEntry) -> None:
        """Put a value that has expired too early back in the place of its tombstone."""
        self._count(topic, self._entries[topic], -1)
        self._entries[topic] = entry
        self._count(topic, entry, 1)
        self._oldest = None

    def purge(self, horizon: int, spared: Container[str] = ()) -> list[str]:
        """Compact the tombstones older than the stamp `horizon`, except on `spared` topics, and return their topics."""
        has_risen, self.horizon = horizon > self.horizon, horizon
        if not has_risen:
            return []
        old = [
            topic
            for topic, entry in self._entries.items()
            if not entry.payload
            and entry.clock < horizon
            and topic not in spared
            and (_is_deletion(entry) or self.is_covered(topic, entry))
        ]
        for topic in old:
            self._compact(topic, self._entries[topic])
            self.drop(topic)
        return old

    # Compacted tombstones.

    def is_covered(self, topic: str, entry: RetainedEntry) -> bool:
        """Return whether a compacted tombstone deletes an entry. It spares tombstones newer than the horizon."""
        return (
            self.compacted.reaches(entry.clock)
            and (bool(entry.payload) or entry.clock < self.horizon)
            and self.compacted.covers(text_hash(topic), entry.rank, entry.clock)
        )

    def after_deletion(self, topic: str, clock: int) -> int:
        """Return a stamp that a new value must exceed: the later of `clock` and the topic's compacted tombstone."""
        tombstone = self.compacted.get(text_hash(topic)) if self.compacted.reaches(clock) else None
        return clock if tombstone is None else max(clock, tombstone[0] | LARGE_MARK)

    def would_be_transient(self, topic: str, properties: bytes, now_ns: int) -> bool:
        """Return whether a new value expires, and all earlier values of its topic would have expired by then, too."""
        if not (lifetime_ms := expiry_ms(properties)):
            return False
        if (current := self._entries.get(topic)) is None:
            tombstone = self.compacted.get(text_hash(topic))
            return tombstone is None or is_transient(tombstone[0])
        current_ends_ns = self._expiring.get(topic, now_ns)
        return is_transient(current.clock) and current_ends_ns <= now_ns + lifetime_ms * MS

    def _compact(self, topic: str, entry: RetainedEntry) -> None:
        if self._keeps_compacted:
            self.compacted.add((entry.clock, text_hash(topic), entry.rank))

    # Proofs.

    def prove(self, topic: str, version: Version, proof: Proof) -> bool:
        """Store the signed bundle that published a value. Return False if the map has another version by now."""
        entry = self._entries.get(topic)
        if entry is None or entry.version != version:
            return False
        control = quota_group_of(topic) == CONTROL
        bytes_max = PROOFS_CONTROL_BYTES_MAX if control else PROOFS_BYTES_MAX
        self._proofs_for(topic).put(topic, proof, bytes_max)
        return True

    def proof(self, topic: str) -> Proof | None:
        """Return the signed bundle that proves who published a topic's value, or None."""
        return self._proofs_for(topic).bundles.get(topic)

    def _proofs_for(self, topic: str) -> _Proofs:
        return self._proofs[quota_group_of(topic) != CONTROL]

    def _forget_proof(self, topic: str) -> None:
        self._proofs_for(topic).forget(topic)

    # Reconciliation.

    def sums_below(self, within: Range) -> list[int]:
        """Return the fingerprints of a range's sixteen subranges."""
        return self._ranges.sums_below(within)

    def rows(self, within: Range) -> list[Row] | None:
        """Return the versions in a range, ordered by topic hash; None if there are too many for a list."""
        listed = self._ranges.listed(within)
        if listed is None:
            return None
        return [(key, *self._entries[topic].version) for key, topic in listed]

    def find(self, key: int) -> str | None:
        """Return the topic with this hash, or None."""
        return self._ranges.find(key)

    def compare(self, within: Range, theirs: Iterable[Row]) -> Comparison:
        """Compare a list of everything that a neighbour has in a range with this map."""
        result = Comparison([], [], [], [])
        named = set()
        for key, *version in theirs:
            named.add(key)
            topic = self._ranges.find(key)
            if topic is None:
                result.only_there.append(key)
            elif (mine := self._entries[topic].version) < tuple(version):
                result.newer_there.append(key)
            elif mine > tuple(version):
                result.newer_here.append(topic)
        result.only_here.extend(t for k, t in self._ranges.items(within) if k not in named)
        return result

    # Internals.

    def _index(self, topic: str) -> None:
        if self._sorted is not None:
            insort(self._sorted, topic)
        if self._sorted_by_end is not None:
            insort(self._sorted_by_end, topic, key=_reversed)

    def _resolve_hash_collision(self, key: int, topic: str, entry: RetainedEntry) -> bool:
        """Return whether a new topic may be stored, even if another topic has the same hash.

        Hash collisions occur only if they are crafted; the topic with the greater version is kept.
        """
        other = self._ranges.find(key)
        if other is None:
            return True
        if (entry.version, topic) <= (self._entries[other].version, other):
            return False
        self.drop(other)
        self._evicted.append(other)
        return True

    def _count(self, topic: str, entry: RetainedEntry, sign: int) -> None:
        """Update the totals for an added (1) or removed (-1) entry."""
        size_bytes = sign * (len(topic) + entry.size_bytes)
        self._bytes += size_bytes
        if entry.properties and sign < 0:
            self._expiring.pop(topic, None)
        if entry.payload:
            self.live += sign
            self._quotas.count(topic, entry.origin, size_bytes, sign)
        elif entry.clock & LARGE_MARK == LARGE_MARK:
            if sign > 0:
                self.missing[topic] = b""
            else:
                self.missing.pop(topic, None)

    def _is_over_limit(self) -> bool:
        """Return whether entries must be evicted."""
        tombstones = len(self._entries) - self.live
        return (
            tombstones > max(RETAINED_ENTRIES_MAX - self.live, TOMBSTONES_MIN)
            or self.live > RETAINED_MERGED_TOPICS_MAX
            or self._bytes > RETAINED_MERGED_BYTES_MAX
        )

    def _evict(self) -> None:
        while self._is_over_limit():
            if self._oldest is None:
                self._oldest = [_eviction_row(*item) for item in self._entries.items()]
                heapq.heapify(self._oldest)
            row = heapq.heappop(self._oldest)
            topic = row[2]
            entry = self._entries.get(topic)
            if entry is not None and _eviction_row(topic, entry) == row:
                if _is_deletion(entry):
                    self._compact(topic, entry)
                self.drop(topic)
                self._evicted.append(topic)
                self.discarded += bool(entry.payload)
        if self._oldest is not None and len(self._oldest) > 2 * len(self._entries) + 1024:
            self._oldest = None
