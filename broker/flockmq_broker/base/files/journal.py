"""The write-ahead journal: an append-only file with one record per turn, which is replayed after a restart.

Each record has a checksum over itself and all records before it, including those of earlier files, so a gap is always
detected. There is one writer. If a full disk accepts only part of a record, the next record overwrites that part.
Records after a gap are recovered, but they are marked, since changes before them are missing.

The file is preallocated by writing zeros ahead, which the next records overwrite. Otherwise each sync would also have
to store the new file size, which takes three more blocks on ext4. So there may be zeros at the end, and after a power
cut also wherever data was not synced. Any other gap within a file is corruption. Preallocation is skipped while the
records between two syncs are longer than the zeros would be, since the file then grows anyway. A gap between two files
is not corruption: the new file may reach the disk before the end of the old file.

Layout: 8 bytes `flockmq1`, u32 last checksum of the previous file (0: none); then records, each u32 length, u32
checksum (CRC-32 of the record, starting from the checksum before it), record. Big-endian.

Source: the log of ARIES (Mohan et al. 1992), with redo only; chained checksums as in SQLite's WAL.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import struct
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

if TYPE_CHECKING:
    from pathlib import Path

MAGIC: Final = b"flockmq1"
_HEAD: Final = struct.Struct(">8sI")
_RECORD: Final = struct.Struct(">II")
RECORD_HEAD_BYTES: Final = _RECORD.size

SEARCH_BYTES_MAX: Final = 256 * 1024 * 1024
"""Budget of bytes to checksum when searching for the next record after a corrupt length: up to 2 s (measured)."""
OFFSET_COST_BYTES: Final = 256
"""The cost of trying one offset, in bytes that could be checksummed in that time. A search thus covers a megabyte,
which is more than most turns store."""
UNREADABLE_PAGES_MAX: Final = 16
"""Unreadable pages after which the rest of a journal is given up. A failing card may take seconds for each."""

AHEAD_BYTES_PER_SYNC: Final = 8192
"""Bytes to preallocate for each sync since the last preallocation. Growing the file costs ext4 more (measured)."""
AHEAD_BYTES_MAX: Final = 64 * 1024
"""Maximum preallocation. Writing this many zeros takes the event loop 20 us (measured)."""
PAGE_BYTES: Final = 4096
"""File systems write whole pages, so zeros up to the end of a page cost nothing."""
_UNWRITTEN: Final = bytes(16)
"""This many zeros in an invalid record indicate a torn write rather than corruption, since few records contain such a
run. The length is an estimate."""

_sync: Final = getattr(os, "fdatasync", os.fsync)
_write: Final = os.pwrite


class Journal:
    """A journal file, open for writing.

    Args:
        path: Where to create the file; no file may exist there.
        number: The journal's sequence number.

    Raises:
        OSError: The file cannot be created.
    """

    def __init__(self, path: Path, number: int) -> None:
        self.path = path
        self.number = number
        self.size_bytes = 0
        self.uncounted_bytes = 0
        """Length of the longest record that is exempt from the size limit of all journals."""
        self.saved_bytes = 0
        """Bytes saved by compression. They count towards all limits, since the changes are uncompressed in memory."""
        self.checksum = 0
        """The checksum of the last record."""
        self._file_bytes = 0
        """The end of the preallocated space."""
        self.synced_bytes = 0
        """The journal's size when the last successful sync began."""
        self._synced_file_bytes = 0
        self._syncs = 0
        """Number of syncs since preallocation was last considered."""
        self._due_bytes = 0
        """The journal's size when preallocation was last considered."""
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    @property
    def empty(self) -> bool:
        """Whether the journal has no records."""
        return self.size_bytes <= _HEAD.size

    def start(self, checksum: int) -> None:
        """Write the header, before the first record. `checksum` is the previous journal's last checksum, or 0.

        Raises:
            OSError: The header cannot be written.
        """
        checksum = checksum or 1  # with 0, the preallocated zeros would look like records
        self._append(_HEAD.pack(MAGIC, checksum))
        self.checksum = checksum

    def append(self, record: bytes) -> None:
        """Write a record, which then survives if this process is killed.

        Raises:
            OSError: The record was not written.
        """
        checksum = crc32(record, self.checksum)
        self._append(_RECORD.pack(len(record), checksum) + record)
        self.checksum = checksum

    def sync(self) -> int:
        """Sync any unsynced records, so that they survive a power cut. Blocks, and returns what `end_sync` does.

        Raises:
            OSError: The records may not be durable.
        """
        size_bytes = self.size_bytes
        if size_bytes > self.synced_bytes:
            _sync(self.begin_sync())
        return self.end_sync(size_bytes)

    def begin_sync(self) -> int:
        """Count a sync, and return the descriptor to sync."""
        self._syncs += 1
        return self._file

    def end_sync(self, size_bytes: int) -> int:
        """Record a successful sync, and return the bytes that it has written, in whole pages.

        `size_bytes` is the journal's size when the sync began.
        """
        if size_bytes <= self.synced_bytes:
            return 0
        has_new_zeros = self._file_bytes > self._synced_file_bytes
        end = max(size_bytes, self._file_bytes) if has_new_zeros else size_bytes
        pages = math.ceil(end / PAGE_BYTES) - self.synced_bytes // PAGE_BYTES
        self.synced_bytes, self._synced_file_bytes = size_bytes, self._file_bytes
        return pages * PAGE_BYTES

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _append(self, data: bytes) -> None:
        written = _write(self._file, data, self.size_bytes)
        if written != len(data):
            with contextlib.suppress(OSError):  # the next record overwrites it
                os.ftruncate(self._file, self.size_bytes)
            self._file_bytes = self.size_bytes
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.size_bytes += written
        if self._syncs and self.size_bytes > self._file_bytes:
            self._preallocate()

    def _preallocate(self) -> None:
        """Preallocate zeros after the last record, up to a page boundary. On a full disk there are fewer, or none."""
        ahead = min(self._syncs * AHEAD_BYTES_PER_SYNC, AHEAD_BYTES_MAX)
        ahead += -(self.size_bytes + ahead) % PAGE_BYTES
        # Zeros cause each page to be written twice, which pays only if there is a sync for every page.
        is_useful = self.size_bytes // PAGE_BYTES - self._due_bytes // PAGE_BYTES <= self._syncs
        self._file_bytes = self._due_bytes = self.size_bytes
        self._syncs = 0
        if is_useful:
            with contextlib.suppress(OSError):
                self._file_bytes += _write(self._file, bytes(ahead), self.size_bytes)


def sync_directory(path: Path) -> None:
    """Sync a directory, so that the names of its new files survive a power cut.

    Raises:
        OSError: The names may not be durable.
    """
    file = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(file)
    finally:
        os.close(file)


class JournalContent(NamedTuple):
    """The readable records of a journal, and what is wrong with it."""

    records: list[bytes]
    unbroken: int
    """How many of the records come before the first gap."""
    checksum: int | None
    """The checksum of the last record, with which the next journal begins; None if it is unknown."""
    damage: str = ""
    """Describes the corruption; empty if there is none."""
    torn: bool = False
    """Whether some records are incomplete because they were not synced before a power cut."""
    follows_gap: bool = False
    """Whether the previous journal lacks its last records."""


def read_journal(path: Path, checksum: int | None) -> JournalContent:
    """Read a journal.

    Args:
        path: The file.
        checksum: The last checksum of the previous journal; None accepts any.

    Raises:
        OSError: The file cannot be read.
    """
    data, damage = _read_pages(path)
    if len(data) < _HEAD.size:
        return JournalContent(
            [], 0, 0
        )  # no journal continues from checksum 0, so the next follows a gap
    magic, previous = _HEAD.unpack_from(data)
    torn = not any(data[: _HEAD.size])
    if not torn and magic != MAGIC:
        damage.append("its first bytes are not those of a journal")
    follows_gap = magic == MAGIC and checksum not in (None, previous)
    records: list[bytes] = []
    unbroken = 0 if damage or torn or follows_gap else None
    at, last = _HEAD.size, previous
    while record := _record_at(data, at, last) or _next_record(data, at):
        if record.start > at:
            unbroken = len(records) if unbroken is None else unbroken
            if _UNWRITTEN in data[at : record.start]:
                torn = True
            else:
                damage.append(f"{record.start - at} bytes from offset {at} are damaged")
        records.append(record.content)
        at, last = record.start + _RECORD.size + len(record.content), record.checksum
    end = at + _RECORD.size + _length_at(data, at)
    # A run of zeros may begin in the record and continue after it. Bytes past the end of the file count as zeros.
    reach = end - at + len(_UNWRITTEN) - 1
    if end > at + _RECORD.size and _UNWRITTEN not in data[at : at + reach].ljust(reach, b"\0"):
        damage.append("its last record is damaged")
    else:
        torn = torn or bool(data[at:].strip(b"\0"))
    return JournalContent(
        records,
        len(records) if unbroken is None else unbroken,
        last,
        ", ".join(damage),
        torn,
        follows_gap,
    )


def _read_pages(path: Path) -> tuple[bytes, list[str]]:
    """Return a file's content with zeros in place of unreadable pages, and a description of that damage."""
    pages, unreadable = [], 0
    with path.open("rb", buffering=0) as file:
        for at in range(0, path.stat().st_size, PAGE_BYTES):
            try:
                pages.append(os.pread(file.fileno(), PAGE_BYTES, at))
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                pages.append(bytes(PAGE_BYTES))
                unreadable += 1
                if unreadable == UNREADABLE_PAGES_MAX:
                    break
    return b"".join(pages), [f"{unreadable} of its pages cannot be read"] if unreadable else []


class _Record(NamedTuple):
    start: int
    checksum: int
    content: bytes


def _record_at(data: bytes, start: int, before: int) -> _Record | None:
    """Return the record at an offset; None if it is invalid. `before` is the previous record's checksum."""
    length = _length_at(data, start)
    if not length:
        return None
    _, checksum = _RECORD.unpack_from(data, start)
    content = data[start + _RECORD.size : start + _RECORD.size + length]
    return _Record(start, checksum, content) if crc32(content, before) == checksum else None


def _length_at(data: bytes, start: int) -> int:
    """Return the length of the record at an offset, valid or not; 0 if the record is incomplete."""
    if start + _RECORD.size >= len(data):
        return 0
    length: int = _RECORD.unpack_from(data, start)[0]
    return length if start + _RECORD.size + length <= len(data) else 0


def _next_record(data: bytes, at: int) -> _Record | None:
    """Return the first valid record after a corrupt record; None if there is none.

    Normally the corrupt record's length leads to the next record, and its checksum confirms that. If the length or the
    checksum is corrupt too, the search goes byte by byte. Without the checksum, only the second of two consecutive
    records can be recognised.
    """
    if at + _RECORD.size >= len(data):
        return None
    _, damaged = _RECORD.unpack_from(data, at)
    length = _length_at(data, at)
    record = _record_at(data, at + _RECORD.size + length, damaged) if length else None
    end = len(data.rstrip(b"\0"))  # some file systems fill the end with zeros after a power cut
    start, left_bytes = at + 1, SEARCH_BYTES_MAX
    while record is None and left_bytes > 0 and start + _RECORD.size < end:
        length, checksum = _RECORD.unpack_from(data, start)
        following = start + _RECORD.size + length
        left_bytes -= OFFSET_COST_BYTES + _length_at(data, start) + _length_at(data, following)
        record = _record_at(data, start, damaged) or _record_at(data, following, checksum)
        start += 1
    return record
