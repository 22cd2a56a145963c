"""Compresses the journal records of turns that change tables, so that each can still be read without the others.

Such a turn names each topic up to four times, and resembles the turns before it. It is deflated with a *dictionary*,
which is a sample of the journal's first such turns. One deflate stream would be smaller, but a damaged record would
take all later ones with it. The dictionary must not be a single point of failure either. So the journal repeats it at
intervals, no record uses it before there are two copies, and any intact copy serves the whole journal.

Other turns stay uncompressed, which saves them the time. Earlier releases cannot read compressed records: they report
the journal as damaged, and keep it. A clean stop leaves no records.

Layout: the byte 0xC1, which MessagePack never uses; raw deflate data; one byte for the kind. The kind comes last and is
never 0, since zeros at the end of a damaged record would make it look like a torn write.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.base.files.journal import Journal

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
_WINDOW_BITS: Final = -13
"""Raw deflate with a window of 8 kB. With zlib's default sizes, preparing the tables takes longer than compressing."""
_MEMORY_LEVEL: Final = 5


class Compressor:
    """Appends compressed records to one journal."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._dictionary = b""
        self._copies = 0
        self._next_copy_bytes = 0
        """The size of the journal at which the next copy of the dictionary is due."""

    def append(self, record: bytes) -> int:
        """Write a turn's record, after a copy of the dictionary if one is due. Return the bytes saved.

        Raises:
            OSError: The record was not written.
        """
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
        self._copy = next((each for each in records if _kind_of(each) == _DICTIONARY), b"")
        self._dictionary = b""

    def turn_of(self, record: bytes) -> bytes | None:
        """Return a turn's uncompressed record; None for the dictionary, and if gaps have taken all its copies.

        Raises:
            ValueError: The record is invalid.
        """
        kind = _kind_of(record)
        if not kind:
            return record
        if kind == _TURN:
            return _inflate(record)
        if kind not in {_DICTIONARY, _TURN_WITH_DICTIONARY}:
            raise ValueError("its compression is unknown")
        if kind == _DICTIONARY or not self._copy:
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
