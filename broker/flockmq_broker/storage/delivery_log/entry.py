"""The entry type of the delivery log, and the selection of entries for a cursor.

Each cursor has a slot, a small number. An entry has a bit mask of the slots that it is for. So the recipients of a
message are fixed when it is routed, as with a queue, and do not depend on the filters that a cursor has later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.mesh.wire.expiry import expiry_ms, with_expiry
from flockmq_broker.topics.obsolete import is_renewed_value, own_lifetime_ms

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

OVERHEAD_BYTES: Final = 48
"""The size of an encoded entry without topic, payload and properties, for a device name of typical length."""
_EXPIRED: Final = with_expiry(1)
"""The properties of a placeholder, which say that it has expired."""

GlobalId = tuple[str, int, int, int, int]
"""Identifies a message on all devices: its origin, its lane, the incarnation and sequence number of its bundle, and its
hybrid clock. A version vector therefore says whether it covers the message."""


class LogEntry(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """A message as it was routed. The fields are stored in this order; new ones go to the end, with defaults."""

    position: int
    """The entry's sequence number, which is meaningful on this device only."""
    at_ms: int
    """Wall time at which it was logged."""
    slots: bytes
    """The bit mask of its cursors: bit 0 of the first byte is slot 0."""
    topic: str
    payload: bytes
    qos: int
    origin: str
    clock: int
    """The hybrid clock at which the origin published the message."""
    retained: bool = False
    via: int = 0
    """The mark of the bridge through which the message entered the mesh; 0 if none."""
    properties: bytes = b""
    """The encoded MQTT 5 properties. When the entry is read, its waiting time is subtracted from the expiry."""
    has_expired: bool = False
    """Set when the entry is read, and stored once a full log has dropped its payload."""
    incarnation: int = 0
    """The origin's incarnation. Set only on gateways, and for reliable readings at their source."""
    run: int = 0
    """On gateways: see `continuity.py`."""
    bundle: int = 0
    """For reliable readings at their source: the sequence number of their bundle."""
    global_id: GlobalId | None = None
    """The message's identity on all devices, by which a session that has migrated recognises a message that it already
    has. It is set only on devices with sessions that can migrate, or with their replicas."""
    expired_ms: int = 0
    """The wall time at which it has expired. Set when the entry is read, unless its payload was dropped."""

    @property
    def size_bytes(self) -> int:
        """The approximate encoded size before compression."""
        return len(self.topic) + len(self.payload) + len(self.properties) + OVERHEAD_BYTES

    @property
    def lifetime_ms(self) -> int:
        """How long after `at_ms` a stored entry's payload may be dropped; 0 if never, or if it was dropped.

        An entry without an origin may have been in flight when its session migrated, and then does not expire. A
        value that flockmq renews may be dropped at once, but only if it is superseded.
        """
        if self.has_expired or not self.origin:
            return 0
        if is_renewed_value(self.topic, self.payload):
            return 1
        return expiry_ms(self.properties) or own_lifetime_ms(self.topic, self.payload)

    def drop_payload(self) -> None:
        """Reduce an expired entry to a placeholder, which keeps the counts of its cursors right."""
        self.payload, self.properties, self.has_expired = b"", _EXPIRED, True


encode_entries: Final[Callable[[list[LogEntry]], bytes]] = msgspec.msgpack.Encoder().encode
decode_entries: Final = msgspec.msgpack.Decoder(list[LogEntry]).decode


def end_of(batch: bytes) -> int:
    """Return the position after the last entry of an encoded batch."""
    return decode_entries(batch)[-1].position + 1


def size_of(entries: Sequence[LogEntry]) -> int:
    """Return the sum of the entries' `size_bytes`, twice as fast as summing the property."""
    lengths = [len(entry.topic) + len(entry.payload) + len(entry.properties) for entry in entries]
    return sum(lengths) + OVERHEAD_BYTES * len(entries)


def slots_of(slots: bytes) -> Iterator[int]:
    """Yield the slots whose bits are set."""
    bits = int.from_bytes(slots, "little")
    while bits:
        slot = bits.bit_length() - 1
        bits ^= 1 << slot
        yield slot


class LogQuery(NamedTuple):
    """A cursor's request for its next entries. At least one entry is returned, whatever its size."""

    slot: int
    position: int
    messages_max: int
    bytes_max: int
    matches: Callable[[str], object] | None = None
    """Returns whether a topic is wanted; None: all are."""

    def has_slot(self, slots: bytes) -> bool:
        """Return whether the query's slot is set in an entry's bit mask."""
        return int.from_bytes(slots, "little") >> self.slot & 1 == 1


class ReadResult(NamedTuple):
    """Entries in order, and the position at which the next read continues."""

    entries: list[LogEntry]
    position: int


def pick(blocks: Iterable[list[LogEntry]], query: LogQuery, end: int) -> ReadResult:
    """Select the entries that match a query. The blocks must hold all entries from its position up to `end`."""
    selected: list[LogEntry] = []
    size_bytes, matches = 0, query.matches
    for block in blocks:
        on_topic = block
        if matches is not None:
            topics = set(filter(matches, {entry.topic for entry in block}))
            on_topic = [entry for entry in block if entry.topic in topics] if topics else []
        slots = set(filter(query.has_slot, {entry.slots for entry in on_topic}))
        for entry in [entry for entry in on_topic if entry.slots in slots]:
            if entry.position >= query.position:
                selected.append(entry)
                size_bytes += entry.size_bytes
                if len(selected) >= query.messages_max or size_bytes >= query.bytes_max:
                    return ReadResult(selected, entry.position + 1)
    return ReadResult(selected, end)
