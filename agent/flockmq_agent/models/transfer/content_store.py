"""Content-addressed store for a device's model files, with LRU eviction.

The directory contains `{sha256}` for each complete file, `{sha256}.part` for a file in progress, and `{sha256}.json`
for the digests of its chunks. The file `kept` lists the protected files, which are never evicted: those of the running
and the previous version.

A file becomes visible only when it is complete, correct and synced. If the store or the disk is full, the least
recently used unprotected files are evicted. A damaged file becomes a partial file, so only its bad chunks are fetched
again; no failure removes good bytes.

Only one process uses the directory, since the device's state directory is locked. Methods that read or write whole
files block; call them in a thread. Between `open` and `release`, no other caller may use that file, except through
`add` and `add_checked`, which have their own lock.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import threading
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.models.errors import (
    ContentDamagedError,
    ContentMissingError,
    ContentStoreFullError,
    ContentTooLargeError,
    DiskFailed,
)
from flockmq_agent.models.file_digests import FileDigests, digests_of, sha256_of
from flockmq_agent.models.limits import MODEL_BYTES_MAX, STORE_BYTES_MAX
from flockmq_agent.models.transfer.partial_file import PartialFile
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import StoredValue, get_logger, is_disk_fault, sync_directory

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

logger = get_logger(__name__)

PROTECTED_FILE: Final = "kept"
_NAME: Final = re.compile(r"([0-9a-f]{64})(\.part)?")


class _Entry(NamedTuple):
    size_bytes: int
    whole: bool
    used_ns: int
    """Time of the last read or write, from the file's own time stamp."""


class ContentStore:
    """The model files on one device.

    Args:
        directory: The store's directory, which is created if missing.
        limit_bytes: Maximum total size.

    Raises:
        DiskFailed: The directory cannot be read or written.
    """

    def __init__(self, directory: Path, limit_bytes: int = STORE_BYTES_MAX) -> None:
        self._directory = directory
        self._limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._adding = threading.Lock()
        """Held by `add_checked`: two callers may add the same bytes at once."""
        self._opening = threading.Lock()
        """Held by `open`, because a concurrent `open` could evict the file that is being opened."""
        self._entries: dict[str, _Entry] = {}
        self._contents: dict[str, FileDigests] = {}
        self._open: set[str] = set()
        consequence = "the files of the previous model version may be evicted"
        self._protected = StoredValue(
            directory / PROTECTED_FILE, tuple[tuple[str, ...], ...], (), consequence
        )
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

    def content(self, sha256: str) -> FileDigests | None:
        """Return the digests of a complete file; None if the file or its chunk digests are missing."""
        return self._contents.get(sha256) if self.holds(sha256) else None

    @property
    def protected(self) -> tuple[tuple[str, ...], ...]:
        """The files that are never evicted, grouped by version."""
        return self._protected.value

    def read(self, sha256: str) -> bytes:
        """Return the bytes of a file, checked against their digest.

        Raises:
            ContentMissingError: The file is not in the store.
            ContentDamagedError: The file is damaged; `open` finds the chunks that are still good.
            DiskFailed: The file cannot be read.
        """
        data = self.read_unchecked(sha256)
        if sha256_of(data) != sha256:
            self._demote(sha256)
            raise ContentDamagedError(
                f"{self._directory / sha256} is damaged or missing; its bad chunks are fetched again"
            )
        if sha256 not in self._contents:
            self._describe(digests_of(data))
        return data

    def read_unchecked(self, sha256: str) -> bytes:
        """Return the bytes of a file, which may be damaged, for a caller that checks what it makes of them.

        Raises:
            ContentMissingError: The file is not in the store.
            DiskFailed: The file cannot be read.
        """
        if not self.holds(sha256):
            raise ContentMissingError(f"no content {sha256[:12]} in {self._directory}")
        path = self._directory / sha256
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            data = b""  # a deleted file is treated as damaged
        except OSError as error:
            raise self._failed(error) from None
        with contextlib.suppress(OSError):  # on a read-only disk nothing is evicted anyway
            os.utime(path)
        self._update_entry(sha256, whole=self.holds(sha256))
        return data

    def chunk(self, sha256: str, index: int) -> bytes | None:
        """Return a chunk of a complete file, checked; None if it is missing or damaged.

        Raises:
            DiskFailed: The file cannot be read.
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

    def check(self, content: FileDigests) -> None:
        """Check that a file of this size can be stored at all.

        Raises:
            ContentTooLargeError: The file exceeds the limit of the store or of a model.
        """
        limit_bytes = min(self._limit_bytes, MODEL_BYTES_MAX)
        if content.size_bytes > limit_bytes:
            raise ContentTooLargeError(
                f"the file has {content.size_bytes} bytes; this device stores at most {limit_bytes}"
            )

    def open(self, content: FileDigests) -> PartialFile:
        """Start or continue a file in progress. Call `release` afterwards.

        Raises:
            ContentTooLargeError: The file can never be stored here.
            ContentStoreFullError: The protected files leave too little space.
            DiskFailed: The disk is full or cannot be written.
        """
        self.check(content)
        with self._opening:
            return self._open_partial(content)

    def _open_partial(self, content: FileDigests) -> PartialFile:
        name = content.sha256
        path = self._directory / f"{name}.part"
        try:
            self._create_directory()
            self._evict_for(content)
            self._write_digests(content)
            with contextlib.suppress(FileNotFoundError):
                (self._directory / name).replace(path)  # reuse a damaged complete file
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

    def reuse_chunks(self, partial: PartialFile) -> int:
        """Copy the chunks that a file in progress shares with complete files, such as the layers that were not trained.

        Chunks have fixed boundaries, so bytes that have moved within the file are not found. A chunk that is damaged
        or unreadable is left to the fetch.

        Returns:
            The shared chunks as a bitmap, including those that an earlier attempt has copied.

        Raises:
            DiskFailed: The file in progress cannot be written.
        """
        with self._lock:
            contents = [content for name, content in self._contents.items() if self.holds(name)]
        locations = {
            digest: (content.sha256, index)
            for content in contents
            for index, digest in enumerate(content.digests())
        }
        shared = 0
        for index, digest in enumerate(partial.content.digests()):
            if digest not in locations:
                continue
            if not partial.have >> index & 1:
                try:
                    data = self.chunk(*locations[digest])
                except DiskFailed:
                    continue
                if data is None or len(data) != partial.content.span(index)[1]:
                    continue
                partial.write(index, data)
            shared |= 1 << index
        return shared

    def release(self, partial: PartialFile) -> None:
        """Close a file in progress. Its chunks are kept."""
        partial.close()
        with self._lock:
            self._open.discard(partial.content.sha256)

    def finish(self, partial: PartialFile) -> bytes | None:
        """Commit a file that has all its chunks, which makes it visible. Call `release` to close it.

        Returns:
            The file's checked bytes; None if it was already in the store.

        Raises:
            ContentDamagedError: The whole file has another digest, so its manifest contradicts itself. The file is
                removed.
            DiskFailed: The disk failed. The file stays in progress.
        """
        name = partial.content.sha256
        if self.holds(name):
            return None  # `add` has stored the file meanwhile
        data = partial.read_all()
        if (sha256 := sha256_of(data)) != name:
            try:
                self._evict(name)
            except OSError as error:
                raise self._failed(error) from None
            raise ContentDamagedError(
                f"the chunks of {name[:12]} have the digest {sha256[:12]}; the manifest contradicts itself"
            )
        self._commit(partial)
        return data

    def _commit(self, partial: PartialFile) -> None:
        """Sync a file whose bytes are right, and make it visible. Raises DiskFailed."""
        name = partial.content.sha256
        partial.sync()
        try:
            partial.path.replace(self._directory / name)
            sync_directory(self._directory)
        except OSError as error:
            raise self._failed(error) from None
        self._update_entry(name, whole=True)

    def add(self, data: bytes, chunk_bytes: int = 0) -> FileDigests:
        """Store a complete file that was created on this device or imported from a package.

        Args:
            data: The file's bytes.
            chunk_bytes: The chunk size in the manifest; 0 chooses it automatically.

        Raises:
            ValueError: The file is empty or too large.
            TransferError: As `open`.
        """
        content = digests_of(data, chunk_bytes)
        self.add_checked(content, data)
        return content

    def add_checked(self, content: FileDigests, data: bytes) -> None:
        """Store bytes that the caller has already checked against the size and digest in `content`.

        Raises:
            TransferError: As `open`.
        """
        with self._adding:
            if self.holds(content.sha256):
                return
            partial = self.open(content)
            try:
                for index in range(content.count):
                    begin, length = content.span(index)
                    partial.write(index, data[begin : begin + length])
                if not self.holds(content.sha256):  # a fetch may have finished meanwhile
                    self._commit(partial)
            finally:
                self.release(partial)

    def protect(self, versions: Sequence[Sequence[str]]) -> None:
        """Protect these files from eviction, even across restarts. Replaces the previous set of protected files.

        Args:
            versions: The digests of each version's files.

        Raises:
            DiskFailed: The list cannot be written; the protection holds until a restart.
        """
        self._protected.value = tuple(tuple(names) for names in versions)
        try:
            self._protected.write()
        except SecretUnusable as error:
            raise DiskFailed(str(error)) from None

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
                content = msgspec.json.decode(written, type=FileDigests)
                if content.sha256 == name:
                    self._contents[name] = content
        described = self._directory.glob("*.json")
        unneeded += [path for path in described if path.stem not in self._entries]
        for path in unneeded:
            with contextlib.suppress(OSError):  # leftovers only waste space
                path.unlink()

    def _evict_for(self, content: FileDigests) -> None:
        """Evict the least recently used files, complete or partial, until the new one fits."""
        with self._lock:
            pinned = self._open.union({content.sha256}, *self.protected)
            used = sum(e.size_bytes for name, e in self._entries.items() if name != content.sha256)
            evictable = sorted(
                (entry.used_ns, name) for name, entry in self._entries.items() if name not in pinned
            )
            over_bytes = used + content.size_bytes - self._limit_bytes
            # Evict for disk space only if that frees enough: the disk may be full of other data.
            lacking_bytes = self._lacking_bytes(content)
            if lacking_bytes <= sum(self._entries[name].size_bytes for _, name in evictable):
                over_bytes = max(over_bytes, lacking_bytes)
            evicted = []
            for _, name in evictable:
                if over_bytes <= 0:
                    break
                evicted.append(name)
                over_bytes -= self._entries[name].size_bytes
        if over_bytes > 0:
            raise ContentStoreFullError(
                f"{content.size_bytes:,} bytes do not fit beside the models that this device runs; the limit for all "
                f"models together is {self._limit_bytes:,} bytes, so run fewer or smaller ones"
            )
        for name in evicted:
            self._evict(name)

    def _lacking_bytes(self, content: FileDigests) -> int:
        """Return how many bytes of free disk space are lacking for a file. Raises OSError."""
        entry = self._entries.get(content.sha256)
        reserved_bytes = entry.size_bytes if entry is not None else 0
        disk = os.statvfs(self._directory)
        return content.size_bytes - reserved_bytes - disk.f_bavail * disk.f_frsize

    def _describe(self, content: FileDigests) -> None:
        """Rewrite a file's lost chunk digests, so that neighbours can fetch its chunks."""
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

    def _write_digests(self, content: FileDigests) -> None:
        """Write the digests of a file's chunks. Not synced, since they can be computed again."""
        path = self._directory / f"{content.sha256}.json"
        unfinished = path.with_suffix(".json.new")  # `_scan` deletes leftovers
        unfinished.write_bytes(msgspec.json.encode(content))
        unfinished.replace(path)

    def _failed(self, error: OSError) -> DiskFailed:
        return DiskFailed(
            f"{self._directory}: {error.strerror}; free some space or repair the disk"
        )
