"""Stores the bytes of models on a device, by digest.

The directory contains `{sha256}` for each complete file, `{sha256}.part` for one in progress, and `{sha256}.json` for
the digests of its chunks. `kept` lists the files that are never evicted: those of the running version and the previous
one.

A file becomes visible only when it is complete, correct and synced. If the store or the disk is full, the least
recently used files are evicted, and protected ones never. A damaged file becomes a partial one, so only its bad chunks
are fetched again; no failure removes good bytes.

Only one process uses the directory, since the device's state directory is locked. `add`, `read`, `open` and `finish`
block; call them in a thread. Between `open` and `release`, no other caller may use that file, except through `add`,
which has its own lock.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import threading
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.inference.models.content import Content, content_of, sha256_of
from flockmq_agent.inference.models.errors import (
    ContentDamaged,
    ContentMissing,
    DiskFailed,
    StoreFull,
    TooLarge,
)
from flockmq_agent.inference.models.limits import MODEL_BYTES_MAX, STORE_BYTES_MAX
from flockmq_agent.inference.models.transfer.partial_file import PartialFile
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.disk_faults import is_disk_fault
from flockmq_broker.base.files.journal import sync_directory
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

__all__ = ["ContentStore"]

logger = get_logger(__name__)

KEPT: Final = "kept"
_NAME: Final = re.compile(r"([0-9a-f]{64})(\.part)?")


class _Entry(NamedTuple):
    size_bytes: int
    whole: bool
    used_ns: int
    """Time of the last read or write, from the file's own time stamp."""


class ContentStore:
    """The model files on one device.

    Args:
        directory: Its directory, which is created if missing.
        limit_bytes: Maximum total size.

    Raises:
        DiskFailed: The directory cannot be read or written.
    """

    def __init__(self, directory: Path, limit_bytes: int = STORE_BYTES_MAX) -> None:
        self._directory = directory
        self._limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._adding = threading.Lock()
        """Held by `add`: two callers may add the same bytes at once."""
        self._opening = threading.Lock()
        """Held by `open`, or another one could evict the file that is being opened."""
        self._entries: dict[str, _Entry] = {}
        self._contents: dict[str, Content] = {}
        self._open: set[str] = set()
        self._protected: tuple[tuple[str, ...], ...] = ()
        self._stored_protection: tuple[tuple[str, ...], ...] = ()
        """What the disk knows of it."""
        try:
            self._create_directory()
            self._scan()
        except OSError as error:
            if not is_disk_fault(error):
                raise self._failed(error) from None
            logger.error("no model can be stored: %s", self._failed(error))

    # Reading.

    def holds(self, sha256: str) -> bool:
        """Return whether the complete file is here."""
        entry = self._entries.get(sha256)
        return entry is not None and entry.whole

    def content(self, sha256: str) -> Content | None:
        """Return the digests of a complete file; None if it or its description is missing."""
        return self._contents.get(sha256) if self.holds(sha256) else None

    @property
    def protected(self) -> tuple[tuple[str, ...], ...]:
        """The files that are never evicted, grouped by version."""
        return self._protected

    def read(self, sha256: str) -> bytes:
        """Return the bytes of a file, checked against their digest.

        Raises:
            ContentMissing: It is not here.
            ContentDamaged: It is damaged; `open` finds the chunks that are still good.
            DiskFailed: It cannot be read.
        """
        if not self.holds(sha256):
            raise ContentMissing(f"no content {sha256[:12]} in {self._directory}")
        path = self._directory / sha256
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            data = b""  # it was deleted
        except OSError as error:
            raise self._failed(error) from None
        with contextlib.suppress(OSError):  # a read-only disk evicts nothing
            os.utime(path)
        if sha256_of(data) != sha256:
            self._demote(sha256)
            raise ContentDamaged(f"{path} is damaged or missing; its bad chunks are fetched again")
        self._update_entry(sha256, whole=True)
        if sha256 not in self._contents:
            self._describe(content_of(data))
        return data

    def chunk(self, sha256: str, index: int) -> bytes | None:
        """Return a chunk of a complete file, checked; None if it is missing or damaged.

        Raises:
            DiskFailed: It cannot be read.
        """
        content = self.content(sha256)
        if content is None or not 0 <= index < content.count:
            return None
        begin, length = content.span(index)
        try:
            with (self._directory / sha256).open("rb", buffering=0) as file:
                data = os.pread(file.fileno(), length, begin)
        except FileNotFoundError:
            data = b""
        except OSError as error:
            raise self._failed(error) from None
        if hashlib.sha256(data).digest() != content.digest(index):
            self._demote(sha256)
            return None
        return data

    # Writing.

    def check(self, content: Content) -> None:
        """Check that a file of this size can be stored at all.

        Raises:
            TooLarge: It cannot.
        """
        limit_bytes = min(self._limit_bytes, MODEL_BYTES_MAX)
        if content.size_bytes > limit_bytes:
            raise TooLarge(f"{content.size_bytes} bytes; this device stores at most {limit_bytes}")

    def open(self, content: Content) -> PartialFile:
        """Start or continue a file in progress. Call `release` afterwards.

        Raises:
            TooLarge: It can never be stored here.
            StoreFull: The protected files leave no room.
            DiskFailed: The disk is full or cannot be written.
        """
        self.check(content)
        with self._opening:
            return self._open_partial(content)

    def _open_partial(self, content: Content) -> PartialFile:
        name = content.sha256
        path = self._directory / f"{name}.part"
        try:
            self._create_directory()
            self._make_room(content)
            self._write_digests(content)
            with contextlib.suppress(FileNotFoundError):
                (self._directory / name).replace(path)  # it was damaged
            partial = PartialFile(path, content)
        except (OSError, DiskFailed) as error:
            if name not in self._entries:
                with contextlib.suppress(OSError):
                    self._unlink(f"{name}.json")
            if isinstance(error, OSError):
                raise self._failed(error) from None
            raise
        with self._lock:
            self._contents[name] = content
            self._open.add(name)
        self._update_entry(name, whole=False)
        return partial

    def release(self, partial: PartialFile) -> None:
        """Close a file in progress. Its chunks are kept."""
        partial.close()
        with self._lock:
            self._open.discard(partial.content.sha256)

    def finish(self, partial: PartialFile) -> None:
        """Make a file visible that has all its chunks. `release` closes it.

        Raises:
            ContentDamaged: The whole file has another digest, so its manifest contradicts itself. It is removed.
            DiskFailed: The disk failed. The file stays in progress.
        """
        name = partial.content.sha256
        if self.holds(name):
            return  # `add` was faster
        try:
            partial.sync()
            found = partial.sha256()
            if found != name:
                self._unlink(f"{name}.part")
                self._unlink(f"{name}.json")
                self._remove_entry(name)
                raise ContentDamaged(
                    f"the chunks of {name[:12]} give {found[:12]}; the manifest contradicts itself"
                )
            partial.path.replace(self._directory / name)
            sync_directory(self._directory)
        except OSError as error:
            raise self._failed(error) from None
        self._update_entry(name, whole=True)

    def add(self, data: bytes, chunk_bytes: int = 0) -> Content:
        """Store bytes that were made on this device, or given to it.

        Args:
            data: The bytes.
            chunk_bytes: The chunk size in the manifest; 0 for the best one.

        Raises:
            ValueError: There are no bytes, or too many.
            TransferError: As `open` and `finish`.
        """
        content = content_of(data, chunk_bytes)
        with self._adding:
            if self.holds(content.sha256):
                return content
            partial = self.open(content)
            try:
                for index in range(content.count):
                    begin, length = content.span(index)
                    partial.write(index, data[begin : begin + length])
                self.finish(partial)
            finally:
                self.release(partial)
        return content

    def protect(self, versions: Sequence[Sequence[str]]) -> None:
        """Never evict these files, even after a restart. Files protected before lose their protection.

        Args:
            versions: The digests of each version's files.

        Raises:
            DiskFailed: This cannot be stored; it holds until a restart.
        """
        self._protected = kept = tuple(tuple(names) for names in versions)
        if kept == self._stored_protection:
            return
        try:
            write_file(self._directory / KEPT, msgspec.json.encode(kept))
        except SecretUnusable as error:
            raise DiskFailed(str(error)) from None
        self._stored_protection = kept

    # Internal.

    def _create_directory(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def _scan(self) -> None:
        """Find the files from earlier boots."""
        unneeded = []
        for path in self._directory.iterdir():
            match = _NAME.fullmatch(path.name)
            if match and not (match[2] and (self._directory / match[1]).exists()):
                status = path.stat()
                self._entries[match[1]] = _Entry(status.st_size, not match[2], status.st_mtime_ns)
            elif match or path.name.endswith(".new"):
                unneeded.append(path)
        for name in self._entries:
            with contextlib.suppress(OSError, ValueError, RecursionError):
                written = (self._directory / f"{name}.json").read_bytes()
                content = msgspec.json.decode(written, type=Content)
                if content.sha256 == name:
                    self._contents[name] = content
        described = self._directory.glob("*.json")
        unneeded += [path for path in described if path.stem not in self._entries]
        for path in unneeded:
            with contextlib.suppress(OSError):  # they only take room
                path.unlink()
        with contextlib.suppress(OSError, ValueError, RecursionError):
            written = (self._directory / KEPT).read_bytes()
            self._protected = msgspec.json.decode(written, type=tuple[tuple[str, ...], ...])
            self._stored_protection = self._protected

    def _make_room(self, content: Content) -> None:
        """Evict the least recently used files, complete or partial, until the new one fits."""
        with self._lock:
            stays = self._open.union({content.sha256}, *self._protected)
            used = sum(e.size_bytes for name, e in self._entries.items() if name != content.sha256)
            spare = sorted(
                (entry.used_ns, name) for name, entry in self._entries.items() if name not in stays
            )
            over_bytes = used + content.size_bytes - self._limit_bytes
            # If the disk is full of other data, nothing is evicted in vain.
            lacking_bytes = self._lacking_bytes(content)
            if lacking_bytes <= sum(self._entries[name].size_bytes for _, name in spare):
                over_bytes = max(over_bytes, lacking_bytes)
            going = []
            for _, name in spare:
                if over_bytes <= 0:
                    break
                going.append(name)
                over_bytes -= self._entries[name].size_bytes
        if over_bytes > 0:
            raise StoreFull(
                f"{content.size_bytes:,} bytes do not fit beside the models that this device runs; all may have "
                f"{self._limit_bytes:,} bytes together, so let it run fewer or smaller ones"
            )
        for name in going:
            self._evict(name)

    def _lacking_bytes(self, content: Content) -> int:
        """Return how much more space on the disk a file needs than there is. Raises OSError."""
        entry = self._entries.get(content.sha256)
        reserved_bytes = entry.size_bytes if entry is not None else 0
        disk = os.statvfs(self._directory)
        return content.size_bytes - reserved_bytes - disk.f_bavail * disk.f_frsize

    def _describe(self, content: Content) -> None:
        """Write a lost description again, so that neighbours can fetch the chunks."""
        with contextlib.suppress(OSError):
            self._write_digests(content)
        with self._lock:
            self._contents[content.sha256] = content

    def _evict(self, name: str) -> None:
        for suffix in ("", ".part", ".json"):
            self._unlink(f"{name}{suffix}")
        self._remove_entry(name)

    def _demote(self, name: str) -> None:
        """Mark a damaged or missing file as partial; `open` finds its good chunks."""
        with self._lock:
            if name in self._entries:
                self._entries[name] = self._entries[name]._replace(whole=False)

    def _update_entry(self, name: str, *, whole: bool) -> None:
        with contextlib.suppress(OSError):
            status = (self._directory / (name if whole else f"{name}.part")).stat()
            with self._lock:
                self._entries[name] = _Entry(status.st_size, whole, status.st_mtime_ns)

    def _remove_entry(self, name: str) -> None:
        with self._lock:
            self._entries.pop(name, None)
            self._contents.pop(name, None)

    def _unlink(self, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            (self._directory / name).unlink()

    def _write_digests(self, content: Content) -> None:
        """Write the digests of a file's chunks. Not synced, since they can be computed again."""
        path = self._directory / f"{content.sha256}.json"
        unfinished = path.with_suffix(".json.new")  # `_scan` deletes it
        unfinished.write_bytes(msgspec.json.encode(content))
        unfinished.replace(path)

    def _failed(self, error: OSError) -> DiskFailed:
        return DiskFailed(
            f"{self._directory}: {error.strerror}; free some space or repair the disk"
        )
