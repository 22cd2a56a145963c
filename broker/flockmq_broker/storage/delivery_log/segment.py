"""The file format of one segment of the delivery log.

A segment is a sequence of frames: 4 bytes mark, u32 length, u32 CRC-32 of the content, content. Big-endian. The mark
gives the type and version of the content:

- `fqB1`, a block: u32 length before compression, then an LZ4 block of three encoded arrays: the slots of all entries,
  their topics, and the entries (`entry.py`). The first two avoid decoding entries that a cursor does not want.
- `fqI1`, the index: a MessagePack array (`SegmentIndex`), then u32 length of the whole frame. It is the last frame of a
  complete segment, and avoids scanning the blocks at start.

Frames with other marks are skipped. So is a corrupt block; the next block is found by its mark.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, BinaryIO, Final
from zlib import crc32

import lz4.block
import msgspec

from flockmq_broker.storage.delivery_log.entry import LogEntry, decode_entries, encode_entries

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.storage.delivery_log.entry import LogQuery

BLOCK: Final = b"fqB1"
INDEX: Final = b"fqI1"
BLOCK_BYTES: Final = 64 * 1024
"""Size of the entries that are compressed together: the length of LZ4's window."""
_FRAME: Final = struct.Struct(">4sII")
_LENGTH: Final = struct.Struct(">I")
_encode: Final = msgspec.msgpack.encode
_decode_parts: Final = msgspec.msgpack.Decoder(tuple[memoryview, memoryview, memoryview]).decode
_decode_slots: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_topics: Final = msgspec.msgpack.Decoder(list[str]).decode
_split_entries: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_entry: Final = msgspec.msgpack.Decoder(LogEntry).decode


class SegmentIndex(msgspec.Struct, array_like=True, omit_defaults=True):
    """The index of a segment: its blocks, and the totals for each set of cursors."""

    first: int = 0
    """The position of its first entry."""
    last_ms: int = 0
    """When its last entry was logged."""
    ends: list[int] = []
    """For each block, the position after its last entry."""
    offsets: list[int] = []
    """For each block, where its frame begins."""
    amounts: dict[bytes, tuple[int, int]] = {}
    """By `LogEntry.slots`: how many entries there are, and their bytes before compression."""
    expiring: dict[int, tuple[int, int]] = {}
    """By the bit length of `LogEntry.lifetime_ms`: when the last such entry expires, and their payloads' bytes."""

    @property
    def end(self) -> int:
        """The position after its last entry."""
        return self.ends[-1]

    def add(self, block: list[LogEntry], offset: int) -> None:
        """Add a block that begins at `offset`."""
        self.first, self.last_ms = self.first or block[0].position, block[-1].at_ms
        self.ends.append(block[-1].position + 1)
        self.offsets.append(offset)
        amounts = self.amounts
        for entry in block:
            messages, size_bytes = amounts.get(entry.slots, (0, 0))
            amounts[entry.slots] = messages + 1, size_bytes + entry.size_bytes
            may_expire = entry.properties or entry.topic.startswith("flock/")
            if may_expire and (lifetime_ms := entry.lifetime_ms):
                until_ms, size_bytes = self.expiring.get(lifetime_ms.bit_length(), (0, 0))
                self.expiring[lifetime_ms.bit_length()] = (
                    max(until_ms, entry.at_ms + lifetime_ms),
                    size_bytes + len(entry.payload),
                )

    def expired_fraction(self, now_ms: int) -> float:
        """Return the fraction of the segment's bytes that are payloads which have expired or may be superseded."""
        expired = sum(size for until_ms, size in self.expiring.values() if until_ms <= now_ms)
        return expired / sum(size for _, size in self.amounts.values())

    def copy(self) -> SegmentIndex:
        """Return a copy, to which blocks can be added while other threads read the original."""
        return SegmentIndex(
            self.first,
            self.last_ms,
            self.ends[:],
            self.offsets[:],
            dict(self.amounts),
            dict(self.expiring),
        )


def in_blocks(entries: Iterable[LogEntry]) -> Iterator[list[LogEntry]]:
    """Divide entries into blocks."""
    block: list[LogEntry] = []
    size_bytes = 0
    for entry in entries:
        block.append(entry)
        size_bytes += entry.size_bytes
        if size_bytes >= BLOCK_BYTES:
            yield block
            block, size_bytes = [], 0
    if block:
        yield block


def encode_block(block: list[LogEntry]) -> bytes:
    """Return the frame of a block."""
    columns = _encode([entry.slots for entry in block]), _encode([entry.topic for entry in block])
    uncompressed = _encode((*columns, encode_entries(block)))
    return _frame(
        BLOCK, _LENGTH.pack(len(uncompressed)) + lz4.block.compress(uncompressed, store_size=False)
    )


def encode_index(index: SegmentIndex) -> bytes:
    """Return the frame that completes a segment."""
    encoded = _encode(index)
    return _frame(INDEX, encoded + _LENGTH.pack(_FRAME.size + len(encoded) + _LENGTH.size))


def read_block(
    file: BinaryIO, offset: int, size_bytes: int, query: LogQuery | None = None
) -> list[LogEntry] | None:
    """Return the entries of the block at an offset; None if it is corrupt or unreadable.

    `size_bytes` is the size of the file. Entries that do not match `query` may be left out.
    """
    try:
        content = _content(file, BLOCK, offset, size_bytes)
        if content is None:
            return None
        (length,) = _LENGTH.unpack_from(content)
        uncompressed = lz4.block.decompress(content[_LENGTH.size :], uncompressed_size=length)
        return _decode_matching(uncompressed, query)
    except (OSError, ValueError, IndexError, OverflowError, struct.error, lz4.block.LZ4BlockError):
        return None


def _decode_matching(uncompressed: bytes, query: LogQuery | None) -> list[LogEntry]:
    slots, topics, entries = _decode_parts(uncompressed)
    if query is None:
        return decode_entries(entries)
    column: list[Any] = _decode_slots(slots) if query.matches is None else _decode_topics(topics)
    distinct = set(column)
    matching = set(filter(query.matches or query.has_slot, distinct))
    if len(matching) == len(distinct):
        return decode_entries(entries)
    if not matching:
        return []
    encoded = _split_entries(entries)
    return [_decode_entry(encoded[at]) for at, value in enumerate(column) if value in matching]


def read_index(file: BinaryIO, size_bytes: int) -> SegmentIndex | None:
    """Return the index of a complete segment; None if it is missing or corrupt."""
    try:
        file.seek(size_bytes - _LENGTH.size)
        (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
        content = _content(file, INDEX, size_bytes - length, size_bytes)
        if content is None:
            return None
        return msgspec.msgpack.decode(content[: -_LENGTH.size], type=SegmentIndex)
    except (OSError, ValueError, struct.error):
        return None


def scan(file: BinaryIO, before: int | None) -> tuple[SegmentIndex, int]:
    """Rebuild the index of a segment from its blocks. Return it, and the offset where the last valid block ends.

    Args:
        file: The segment.
        before: Blocks that begin at or after this log position are ignored; None: none are.

    Raises:
        OSError: The file cannot be read.
    """
    file.seek(0)
    data, index, end = file.read(), SegmentIndex(), 0
    offset = data.find(BLOCK)
    while offset >= 0:
        block = read_block(file, offset, len(data))
        if block and (not index.ends or block[0].position >= index.end):
            if before is not None and block[0].position >= before:
                break
            index.add(block, offset)
            end = file.tell()
        offset = data.find(BLOCK, max(end, offset + 1))
    return index, end


def _frame(mark: bytes, content: bytes) -> bytes:
    return _FRAME.pack(mark, len(content), crc32(content)) + content


def _content(file: BinaryIO, mark: bytes, offset: int, size_bytes: int) -> bytes | None:
    file.seek(offset)
    actual_mark, length, checksum = _FRAME.unpack(file.read(_FRAME.size))
    if actual_mark != mark or offset + _FRAME.size + length > size_bytes:
        return None
    content = file.read(length)
    return content if crc32(content) == checksum else None
