"""One message in the delivery log, and how entries are chosen for a reader.

Each reader has a slot, a small number. An entry has one bit for each slot that it is for. So who gets a message is
decided when it is routed, as for a queue, and not by the filters that a reader has later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

__all__ = [
    "OVERHEAD_BYTES",
    "Entry",
    "Query",
    "Read",
    "decode_entries",
    "encode_entries",
    "end_of",
    "pick",
    "size_of",
    "slots_of",
]

OVERHEAD_BYTES: Final = 48
"""What an encoded entry has besides topic, payload and properties, with the name of a usual device."""


class Entry(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """A message as it was routed. The fields are stored in this order; new ones go to the end, with defaults."""

    position: int
    """Grows with each entry, and means something on this device only."""
    at_ms: int
    """Wall time at which it was logged."""
    slots: bytes
    """Whom it is for: bit 0 of the first byte is slot 0."""
    topic: str
    payload: bytes
    qos: int
    origin: str
    clock: int
    """The hybrid clock of its origin, which says when it was made."""
    retained: bool = False
    via: int = 0
    """The mark of the bridge that it came in through; 0 if none."""
    properties: bytes = b""
    """Those of MQTT 5, encoded. When it is read, the time that it has waited is subtracted from its expiry."""
    has_expired: bool = False
    """Set when it is read."""
    incarnation: int = 0
    """Of its origin. Only on gateways, and for kept readings at their source."""
    run: int = 0
    """On gateways: see `continuity.py`."""
    bundle: int = 0
    """For kept readings at their source: the number of their bundle."""

    @property
    def size_bytes(self) -> int:
        """About its length before compression."""
        return len(self.topic) + len(self.payload) + len(self.properties) + OVERHEAD_BYTES


encode_entries: Final[Callable[[list[Entry]], bytes]] = msgspec.msgpack.Encoder().encode
decode_entries: Final = msgspec.msgpack.Decoder(list[Entry]).decode


def end_of(batch: bytes) -> int:
    """Return the position after the last of some encoded entries."""
    return decode_entries(batch)[-1].position + 1


def size_of(entries: Sequence[Entry]) -> int:
    """Return the sum of their `size_bytes`, in half the time."""
    lengths = [len(each.topic) + len(each.payload) + len(each.properties) for each in entries]
    return sum(lengths) + OVERHEAD_BYTES * len(entries)


def slots_of(slots: bytes) -> Iterator[int]:
    """Yield the slots whose bits are set."""
    bits = int.from_bytes(slots, "little")
    while bits:
        slot = bits.bit_length() - 1
        bits ^= 1 << slot
        yield slot


class Query(NamedTuple):
    """What a reader wants next. It gets one entry of any size at least."""

    slot: int
    position: int
    messages_max: int
    bytes_max: int
    matches: Callable[[str], object] | None = None
    """Returns whether a topic is wanted; None: all are."""

    def has_slot(self, slots: bytes) -> bool:
        """Return whether its slot is among those of an entry."""
        return int.from_bytes(slots, "little") >> self.slot & 1 == 1


class Read(NamedTuple):
    """Entries in order, and the position at which the next read goes on."""

    entries: list[Entry]
    position: int


def pick(blocks: Iterable[list[Entry]], query: Query, end: int) -> Read:
    """Return what a query asks for of these blocks, which have all entries from its position to `end`."""
    found: list[Entry] = []
    size_bytes, matches = 0, query.matches
    for block in blocks:
        some = block
        if matches is not None:
            topics = set(filter(matches, {entry.topic for entry in block}))
            some = [entry for entry in block if entry.topic in topics] if topics else []
        slots = set(filter(query.has_slot, {entry.slots for entry in some}))
        for entry in [each for each in some if each.slots in slots]:
            if entry.position >= query.position:
                found.append(entry)
                size_bytes += entry.size_bytes
                if len(found) >= query.messages_max or size_bytes >= query.bytes_max:
                    return Read(found, entry.position + 1)
    return Read(found, end)
