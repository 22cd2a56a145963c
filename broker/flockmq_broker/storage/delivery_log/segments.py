"""The segment files of the delivery log in a state folder: `mesh.log.POSITION`.

A checkpoint appends its journal's entries, and deletes the journal only once they are synced. So whatever a power cut
has torn is still in a journal, and is written again at the next start. Entries that their cursors have passed within
the same journal are left out. A segment is compacted by writing a new file and renaming it.

Blocking methods must be called in threads. A failed write raises OSError and leaves existing data unchanged. Reading
logs and skips corrupt or missing data, but raises OSError for transient faults, such as too many open files.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
from bisect import bisect_right
from functools import cache
from itertools import chain
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

from flockmq_broker.base.files.journal import sync_directory
from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.entry import (
    ReadResult,
    decode_entries,
    encode_entries,
    end_of,
    pick,
    slots_of,
)
from flockmq_broker.storage.delivery_log.segment import (
    SegmentIndex,
    encode_block,
    encode_index,
    in_blocks,
    read_block,
    read_index,
    scan,
)
from flockmq_broker.topics.obsolete import is_renewed_value

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from pathlib import Path

    from flockmq_broker.storage.delivery_log.clock import LogClock
    from flockmq_broker.storage.delivery_log.entry import LogEntry, LogQuery

logger = get_logger(__name__)

PREFIX: Final = "mesh.log."
_NEW: Final = "mesh.log-new"
LOG_BYTES_MAX: Final = 1000 * 1000 * 1000
"""Default size of all segments together: 20 million readings, or 30 a second for a week. A small SD card has 16 GB."""
SEGMENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Space is reclaimed a segment at a time. An SD card writes a segment in half a second, which may delay a checkpoint.
"""
SEGMENTS_MIN: Final = 16
"""Into how many segments a small log is divided."""
SYNC_BYTES: Final = 256 * 1024
"""Bytes written between two syncs. With more, ext4 may delay the journal's syncs, and thus acknowledgements."""

_PERMANENT_ERRORS: Final = frozenset((errno.ENOENT, errno.EIO, errno.EISDIR))
_sync: Final = getattr(os, "fdatasync", os.fsync)


class Segment(NamedTuple):
    """Describes a segment file of the delivery log."""

    path: Path
    contents: SegmentIndex
    size_bytes: int
    is_complete: bool
    """Whether the file ends with its index, so that nothing more is appended."""


class SegmentFiles:
    """All segments of one state folder. Nothing is read before `load`, and nothing written before the first entry.

    Args:
        folder: The state folder.
        bytes_max: The maximum size of all segments together.
    """

    def __init__(self, folder: Path, bytes_max: int = LOG_BYTES_MAX) -> None:
        self.folder = folder
        self.bytes_max = bytes_max
        self.all: list[Segment] = []
        """The segments in order. The list is replaced, never changed in place, so any thread may read it."""
        self.end = 0
        """The position after the last entry that was written, or left out."""
        self._segment_bytes = min(SEGMENT_BYTES_MAX, bytes_max // SEGMENTS_MIN)
        self._writing = threading.Lock()
        self._renaming = threading.Lock()
        """Held while a file is opened for reading, or replaced."""
        self._is_closed = False
        self._reported: set[Path] = set()

    @property
    def size_bytes(self) -> int:
        """The size of all files."""
        return sum(segment.size_bytes for segment in self.all)

    def load(self, unfinished: list[bytes]) -> None:
        """Find the segments on disk. `unfinished` has the journals' batches, which may have been written in part."""
        before = decode_entries(unfinished[0])[0].position if unfinished else None
        loaded: list[Segment] = []
        for path in sorted(self.folder.glob(f"{PREFIX}{'[0-9]' * 16}")):
            try:
                segment = _load(path, before)
            except OSError as error:
                self._report_unreadable(path, error)
                continue
            if segment.contents.ends and (
                not loaded or segment.contents.first >= loaded[-1].contents.end
            ):
                loaded.append(segment)
            else:  # the file has no valid block, or was merged into its predecessor
                with contextlib.suppress(OSError):
                    path.unlink()
        with contextlib.suppress(OSError):
            (self.folder / _NEW).unlink()
        self.all = loaded
        self.end = loaded[-1].contents.end if loaded else 0

    def restore(self, batches: list[bytes]) -> None:
        """Find the segments, and append the batches of the previous process's journals.

        Raises:
            OSError: Some entries were not written.
        """
        with self._writing:
            self.load(batches)
        self.append(batches, {})

    def close(self) -> None:
        """Stop changing files, since the folder is about to be unlocked. Waits for a change in progress."""
        with self._writing:
            self._is_closed = True

    def as_batches(self) -> list[bytes]:
        """Return all entries as encoded batches, to be held in memory while the disk is unwritable."""
        entries = chain.from_iterable(map(self.entries_of, self.all))
        return list(map(encode_entries, in_blocks(entries)))

    # Reading.

    def read(self, query: LogQuery) -> ReadResult:
        """Read from the next segment that has entries for a slot. Blocks."""
        end = self.end
        with self._renaming:
            segments = self.all
            start = bisect_right(segments, query.position, key=lambda segment: segment.contents.end)
            for segment in segments[start:]:
                if any(map(query.has_slot, segment.contents.amounts)):
                    file = self._open(segment)
                    break
            else:
                return ReadResult([], end)
        return pick(self._blocks(segment, file, query), query, segment.contents.end)

    def entries_of(self, segment: Segment) -> Iterator[LogEntry]:
        """Yield the entries of a segment that is not being replaced. Blocks."""
        return chain.from_iterable(self._blocks(segment, self._open(segment), None))

    def _open(self, segment: Segment) -> BinaryIO | None:
        try:
            return segment.path.open("rb")
        except OSError as error:
            self._report_unreadable(segment.path, error)
            return None

    def _blocks(
        self, segment: Segment, file: BinaryIO | None, query: LogQuery | None
    ) -> Iterator[list[LogEntry]]:
        """Yield the blocks that a query needs, or all, and close the file."""
        if file is None:
            return
        with file:
            contents, position = segment.contents, query.position if query else 0
            for offset in contents.offsets[bisect_right(contents.ends, position) :]:
                block = read_block(file, offset, segment.size_bytes, query)
                if block is None:
                    self._report(segment.path, f"is damaged at byte {offset}")
                else:
                    yield block

    def _report_unreadable(self, path: Path, error: OSError) -> None:
        if error.errno not in _PERMANENT_ERRORS:
            raise error
        self._report(path, f"cannot be read: {error.strerror}")

    def _report(self, path: Path, what: str) -> None:
        if path not in self._reported:
            self._reported.add(path)
            logger.error("%s %s; messages that wait in it are skipped", path, what)

    # Writing.

    def append(self, batches: list[bytes], cursor_positions: Mapping[int, int]) -> None:
        """Durably write the entries of these batches that are not written yet. Blocks.

        Args:
            batches: Encoded arrays of entries.
            cursor_positions: By slot: a position before which its cursor needs nothing, even after a power cut.

        Raises:
            OSError: Some entries were not written.
        """
        with self._writing:
            blocks = in_blocks(_needed(self.end, batches, cursor_positions))
            for block in blocks:
                self._append(block, blocks)
            if batches:
                self.end = max(self.end, end_of(batches[-1]))

    def _append(self, first: list[LogEntry], others: Iterator[list[LogEntry]]) -> None:
        """Write blocks to the last segment or a new one, until it is full."""
        earlier = self.all
        if earlier and not earlier[-1].is_complete and _has_size(earlier[-1]):
            earlier, (path, contents, size_bytes, _) = earlier[:-1], earlier[-1]
        else:
            path, contents, size_bytes = self._path_of(first[0]), SegmentIndex(), 0
        is_new, contents = not size_bytes, contents.copy()
        with _for_writing(path, size_bytes) as file:
            size_bytes = _write(file, chain([first], others), contents, self._segment_bytes)
            is_complete = size_bytes >= self._segment_bytes
            if is_complete:  # only now, so that an index proves that all blocks were synced
                size_bytes += file.write(encode_index(contents))
        if is_new:
            sync_directory(self.folder)
        self.all = [*earlier, Segment(path, contents, size_bytes, is_complete)]
        self.end = contents.end

    def _path_of(self, entry: LogEntry) -> Path:
        return self.folder / f"{PREFIX}{entry.position:016}"

    def reduce(self, segment: Segment, slots: int) -> None:
        """Compact a segment, keeping only the entries for the cursors in the bit mask `slots`. Blocks.

        Does nothing if the segment has been replaced meanwhile.

        Raises:
            OSError: The segment is unchanged.
        """

        def needed() -> Iterator[LogEntry]:
            for entry in self.entries_of(segment):
                if int.from_bytes(entry.slots, "little") & slots:
                    yield entry

        is_needed = any(
            int.from_bytes(slot_mask, "little") & slots for slot_mask in segment.contents.amounts
        )
        self._replace(segment, needed() if is_needed else None)

    def drop_expired(
        self,
        segment: Segment,
        now_ms: int,
        clock: LogClock,
        value_of: Callable[[str], bytes | None],
    ) -> list[tuple[int, bytes, int]]:
        """Compact a segment by dropping the payloads of expired and superseded entries. Blocks.

        Returns the position, the slots and the freed bytes of each such entry. `value_of` returns a retained value.

        Raises:
            OSError: The segment is unchanged.
        """
        freed: list[tuple[int, bytes, int]] = []

        def reduced() -> Iterator[LogEntry]:
            for entry in self.entries_of(segment):
                age_ms = now_ms - clock.corrected(entry.position, entry.at_ms)
                if 0 < entry.lifetime_ms <= age_ms and not (
                    is_renewed_value(entry.topic, entry.payload)
                    and value_of(entry.topic) == entry.payload
                ):
                    size_bytes = entry.size_bytes
                    entry.drop_payload()
                    freed.append((entry.position, entry.slots, size_bytes - entry.size_bytes))
                yield entry

        self._replace(segment, reduced())
        return freed

    def _replace(self, segment: Segment, entries: Iterator[LogEntry] | None) -> None:
        """Rewrite a segment with these entries, or delete it, unless it has been replaced meanwhile."""
        with self._writing:
            index = next((at for at, other in enumerate(self.all) if other is segment), None)
            if index is None or self._is_closed:
                return
            start, rest = index, []
            if entries is not None:
                # Merge with a small predecessor, so that the remains of many segments share one file.
                if index and self.all[index - 1].size_bytes < self._segment_bytes // 8:
                    start -= 1
                    entries = chain(self.entries_of(self.all[start]), entries)
                rest = self._rewrite(self.all[start].path, entries)
            replaced = self.all[start : index + 1]
            with self._renaming:
                if rest:
                    (self.folder / _NEW).replace(replaced.pop(0).path)
                self.all = [*self.all[:start], *rest, *self.all[index + 1 :]]
            if rest:
                sync_directory(self.folder)
            for old_segment in replaced:
                self._reported.discard(old_segment.path)
                old_segment.path.unlink(missing_ok=True)

    def _rewrite(self, path: Path, entries: Iterable[LogEntry]) -> list[Segment]:
        """Write the replacement for the segment at `path`. Return an empty list if no entry could be read."""
        contents = SegmentIndex()
        try:
            with _for_writing(self.folder / _NEW, 0) as file:
                size_bytes = _write(file, in_blocks(entries), contents, None)
                size_bytes += file.write(encode_index(contents))
        except OSError:
            (self.folder / _NEW).unlink(missing_ok=True)
            raise
        return [Segment(path, contents, size_bytes, is_complete=True)] if contents.ends else []


def _needed(
    position: int, batches: list[bytes], cursor_positions: Mapping[int, int]
) -> Iterator[LogEntry]:
    """Yield the entries from a position on that some cursor has not passed.

    Each entry is yielded once, although journals contain some batches twice after a failed sync.
    """

    @cache
    def slowest(slots: bytes) -> int:
        return min((cursor_positions.get(slot, 0) for slot in slots_of(slots)), default=0)

    for entry in chain.from_iterable(map(decode_entries, batches)):
        if entry.position >= position:
            position = entry.position + 1
            if entry.position >= slowest(entry.slots):
                yield entry


def _load(path: Path, before: int | None) -> Segment:
    with path.open("rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        if (contents := read_index(file, size_bytes)) is not None:
            return Segment(path, contents, size_bytes, is_complete=True)
        return Segment(path, *scan(file, before), is_complete=False)


def _has_size(segment: Segment) -> bool:
    """Return whether a segment's file still exists and is not truncated."""
    try:
        return segment.path.stat().st_size >= segment.size_bytes
    except FileNotFoundError:
        return False


@contextlib.contextmanager
def _for_writing(path: Path, size_bytes: int) -> Iterator[BinaryIO]:
    """Open a file that only this user may read, and truncate it to drop the remains of a failed write."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
        file.truncate(size_bytes)
        file.seek(size_bytes)
        yield file


def _write(
    file: BinaryIO, blocks: Iterator[list[LogEntry]], contents: SegmentIndex, bytes_max: int | None
) -> int:
    """Write and sync blocks until the file has `bytes_max`, and add them to its index. Return the file's size."""
    size_bytes = synced_bytes = file.tell()
    for block in blocks:
        contents.add(block, size_bytes)
        size_bytes += file.write(encode_block(block))
        if bytes_max is not None and size_bytes >= bytes_max:
            break
        if size_bytes - synced_bytes >= SYNC_BYTES:
            file.flush()
            _sync(file.fileno())
            synced_bytes = size_bytes
    file.flush()
    _sync(file.fileno())
    return size_bytes
