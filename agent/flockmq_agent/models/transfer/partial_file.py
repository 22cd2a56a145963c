"""A partially downloaded file, whose chunks arrive in any order.

No list of chunks is stored beside the file. Opening the file hashes each chunk, at 1 ms a megabyte, and keeps the
correct ones. So the state is right after a kill, a torn write or a power cut, and nothing on disk is fetched twice.
There is one writer. Errors raise `DiskFailed`; chunks written before are kept.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
from typing import TYPE_CHECKING

from flockmq_agent.models.errors import DiskFailed

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_agent.models.file_digests import FileDigests


class PartialFile:
    """A file that is being filled. Opening it reads its chunks; for large files, do it in a thread.

    Args:
        path: The file, which is created if missing, with its space reserved.
        content: The digests of the complete file.

    Raises:
        DiskFailed: The disk is full, or cannot be read or written.
    """

    def __init__(self, path: Path, content: FileDigests) -> None:
        self.path = path
        self.content = content
        self.have = 0
        """The chunks on disk, as a bitmap."""
        self._digests = content.digests()
        new = not path.exists()
        try:
            self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise _failed(path, error) from None
        try:
            self._reserve()
            if not new:
                self._scan()
        except OSError as error:
            self.close()
            if new:
                with contextlib.suppress(OSError):
                    path.unlink()
            raise _failed(path, error) from None

    @property
    def whole(self) -> bool:
        """Whether all chunks are on disk."""
        return self.have == (1 << self.content.count) - 1

    def write(self, index: int, data: bytes) -> None:
        """Write a chunk whose digest was checked.

        Raises:
            DiskFailed: The file cannot be written; the chunk counts as missing.
        """
        begin, length = self.content.span(index)
        assert len(data) == length, "the digest was checked, so the length is right"
        try:
            written = os.pwrite(self._file, data, begin)
        except OSError as error:
            raise _failed(self.path, error) from None
        if written != length:
            raise DiskFailed(
                f"{self.path}: only {written} of {length} bytes were written; free some space"
            )
        self.have |= 1 << index

    def read(self, index: int) -> bytes | None:
        """Return a chunk, checked; None if it is missing or damaged.

        Raises:
            DiskFailed: The file cannot be read.
        """
        if not self.have >> index & 1:
            return None
        begin, length = self.content.span(index)
        try:
            data = os.pread(self._file, length, begin)
        except OSError as error:
            raise _failed(self.path, error) from None
        if hashlib.sha256(data).digest() != self._digests[index]:
            self.have &= ~(1 << index)
            return None
        return data

    def sync(self) -> None:
        """Sync the file, so that its chunks survive a power cut. Do nothing once it is closed. Blocks; use a thread.

        Raises:
            DiskFailed: The file cannot be written.
        """
        file = self._file
        if file < 0:
            return
        try:
            os.fdatasync(file)
        except OSError as error:
            # If the file was closed meanwhile, the error does not matter: opening it again checks each chunk.
            if self._file >= 0:
                raise _failed(self.path, error) from None

    def read_all(self) -> bytes:
        """Return the whole file, unchecked. Blocks; call it in a thread.

        Raises:
            DiskFailed: The file cannot be read.
        """
        try:
            return os.pread(self._file, self.content.size_bytes, 0)
        except OSError as error:
            raise _failed(self.path, error) from None

    def close(self) -> None:
        """Close the file. Its chunks are kept."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _reserve(self) -> None:
        """Reserve the space now, so that a full disk is noticed before anything is fetched."""
        size_bytes = self.content.size_bytes
        try:
            os.posix_fallocate(self._file, 0, size_bytes)
        except OSError as error:
            if error.errno not in {errno.EOPNOTSUPP, errno.EINVAL}:
                raise
        os.ftruncate(self._file, size_bytes)

    def _scan(self) -> None:
        for index, digest in enumerate(self._digests):
            begin, length = self.content.span(index)
            data = os.pread(self._file, length, begin)
            if hashlib.sha256(data).digest() == digest:
                self.have |= 1 << index


def _failed(path: Path, error: OSError) -> DiskFailed:
    return DiskFailed(f"{path}: {error.strerror}; free some space or repair the disk")
