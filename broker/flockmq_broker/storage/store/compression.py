"""Compresses the journal records of turns that change tables, so that each can still be read without the others.

Such a turn names each topic up to four times, and resembles the turns before it. It is deflated with a *dictionary*,
which is a sample of the journal's first such turns. One deflate stream would be smaller, but a damaged record would
take all later ones with it. The dictionary must not be a single point of failure either. So the journal repeats it at
intervals, no record uses it before there are two copies, and any intact copy serves the whole journal.

Compression must not let a bad page or sector cost more acknowledged data. So an *acknowledged* turn, which is one that
a publisher of this device waits for, is never compressed, and neither is any turn that follows it in the same page.
Within a page, acknowledged turns are thus as far apart as without compression, and none needs the dictionary. Longer
records cross page boundaries more often, which makes a sync write two pages. So the rest of a page is padded if the
turns of the next sync are unlikely to fit into it.

Turns without tables stay uncompressed, which saves them the time. A clean stop leaves no records.

Layout: the byte 0xC1, which MessagePack never uses; raw deflate data; one byte for the kind. The kind comes last and is
never 0, since zeros at the end of a damaged record would make it look like a torn write. Padding repeats the first
byte instead of deflate data.
"""

from __future__ import annotations

import contextlib
import zlib
from typing import Final

from flockmq_broker.base.files.journal import PAGE_BYTES, RECORD_HEAD_BYTES, Journal

DICTIONARY_BYTES: Final = 4096
"""About eight turns. zlib indexes the dictionary for each record, so a longer one costs time."""
COPY_DISTANCE_BYTES: Final = 32 * 1024
"""Distance between copies of the dictionary. It is twice a large page of flash memory, so no bad page has two."""
COMPRESSED_BYTES_MAX: Final = 256 * 1024
"""Longer records stay uncompressed, since they would hold up the event loop for over 10 ms. This admits a turn that
renews several hundred records. The value is an estimate."""

_START: Final = b"\xc1"
_TURN: Final = b"\1"
_TURN_WITH_DICTIONARY: Final = b"\2"
_DICTIONARY: Final = b"\3"
_PADDING: Final = b"\4"
_WINDOW_BITS: Final = -13
"""Raw deflate with a window of 8 kB. With zlib's default sizes, preparing the tables takes longer than compressing."""
_MEMORY_LEVEL: Final = 5


class Compressor:
    """Appends the records of turns to one journal, and decides which of them are compressed."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._dictionary = b""
        self._copies = 0
        self._next_copy_bytes = 0
        """The size of the journal at which the next copy of the dictionary is due."""
        self._acknowledged_end = 0
        """The offset at which the last acknowledged turn ends."""
        self._group_bytes = 0
        """The uncompressed size of the turns since then."""

    def append(self, record: bytes, *, changes_tables: bool, is_acknowledged: bool) -> int:
        """Write a turn's record, and return the bytes that compression has saved.

        Raises:
            OSError: The record was not written.
        """
        journal = self._journal
        page_start = journal.size_bytes - journal.size_bytes % PAGE_BYTES
        if changes_tables and not is_acknowledged and self._acknowledged_end <= page_start:
            saved = self._append_compressed(record)
        else:
            saved = 0
            journal.append(record)
        self._group_bytes += RECORD_HEAD_BYTES + len(record)
        if is_acknowledged:
            has_own_sync = journal.synced_bytes >= self._acknowledged_end
            self._acknowledged_end = journal.size_bytes
            # Padding fills a journal sooner, so only one with the long records of tables gets it.
            if has_own_sync and self._dictionary:
                self._pad_unless_room_for(self._group_bytes)
            self._group_bytes = 0
        return saved

    def _pad_unless_room_for(self, size_bytes: int) -> None:
        """Fill the rest of the page if it is shorter than `size_bytes`."""
        room = -self._journal.size_bytes % PAGE_BYTES
        length = room - RECORD_HEAD_BYTES - len(_PADDING)
        if length > 0 and room < size_bytes:
            with contextlib.suppress(OSError):  # the turn is stored, and padding only saves wear
                self._journal.append(_START * length + _PADDING)

    def _append_compressed(self, record: bytes) -> int:
        """Compress and write a record, after a copy of the dictionary if one is due. Return the bytes saved."""
        journal = self._journal
        if len(self._dictionary) < DICTIONARY_BYTES:
            self._dictionary += record[: DICTIONARY_BYTES - len(self._dictionary)]
        elif journal.size_bytes >= self._next_copy_bytes:
            journal.append(_deflate(self._dictionary, _DICTIONARY))
            self._copies += 1
            self._next_copy_bytes = journal.size_bytes + COPY_DISTANCE_BYTES
        if len(record) > COMPRESSED_BYTES_MAX:
            stored = record
        elif self._copies < 2:
            stored = _deflate(record, _TURN)
        else:
            stored = _deflate(record, _TURN_WITH_DICTIONARY, self._dictionary)
        journal.append(stored)
        return len(record) - len(stored)


class Decompressor:
    """Restores the turns among the intact records of one journal."""

    def __init__(self, records: list[bytes]) -> None:
        self._copy = next((record for record in records if _kind_of(record) == _DICTIONARY), b"")
        self._dictionary = b""

    def turn_of(self, record: bytes) -> bytes | None:
        """Return a turn's uncompressed record; None for padding, the dictionary, and if all its copies are lost.

        Raises:
            ValueError: The record is invalid.
        """
        kind = _kind_of(record)
        if not kind:
            return record
        if kind == _TURN:
            return _inflate(record)
        if kind not in {_DICTIONARY, _PADDING, _TURN_WITH_DICTIONARY}:
            raise ValueError("its compression is unknown")
        if kind != _TURN_WITH_DICTIONARY or not self._copy:
            return None
        self._dictionary = self._dictionary or _inflate(self._copy)
        return _inflate(record, self._dictionary)


def _kind_of(record: bytes) -> bytes:
    """Return the kind of a compressed record; empty if it is uncompressed."""
    return record[-1:] if record.startswith(_START) else b""


def _deflate(data: bytes, kind: bytes, dictionary: bytes = b"") -> bytes:
    stream = zlib.compressobj(wbits=_WINDOW_BITS, memLevel=_MEMORY_LEVEL, zdict=dictionary)
    return b"".join((_START, stream.compress(data), stream.flush(), kind))


def _inflate(record: bytes, dictionary: bytes = b"") -> bytes:
    try:
        return zlib.decompressobj(_WINDOW_BITS, dictionary).decompress(record[1:-1])
    except zlib.error as error:
        raise ValueError(error) from None
