"""Stores the images of detected objects as JPEG files in a folder of their own.

A file's name holds all its metadata: `{ms since 1970}_{sensor}_{kind}_{id}.jpg`. The folder itself is the index, so no
file can be orphaned. The oldest files are deleted when the quota is reached. Failures raise `OSError`.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.cameras.images.limits import AGED_MAX
from flockmq_agent.contract.text.names import as_id
from flockmq_broker.api.security import DAY_MS

if TYPE_CHECKING:
    from pathlib import Path

NAME: Final = r"\d{13}_[a-z0-9-]{1,32}_[a-z0-9-]{1,32}_[a-z0-9-]{1,32}\.jpg"
_BLOCK: Final = 4096
"""The disk's block size; a file occupies whole blocks."""


class StoredImage(NamedTuple):
    """The metadata of a stored image."""

    name: str
    """The file's name."""
    at_ms: int
    """When the object was first seen, in milliseconds since 1970."""
    sensor: str
    kind: str


class ImageStore:
    """The stored images of one device.

    Args:
        folder: The folder; created with the first image.
        bytes_max: The disk quota for all files.
        days: For how many days images are kept.
    """

    def __init__(self, folder: Path, bytes_max: int, days: int) -> None:
        self._folder = folder
        self._bytes_max = bytes_max
        self._days = days

    def keep(self, at_ms: int, sensor: str, kind: str, number: str, jpeg: bytes) -> None:
        """Write an image, replacing any earlier image of the same object."""
        path = self._folder / f"{at_ms:013d}_{sensor}_{as_id(kind) or 'object'}_{number}.jpg"
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self._evict_for(len(jpeg))
        unfinished = self._folder / "unfinished"
        try:
            unfinished.write_bytes(jpeg)
            unfinished.replace(path)
        except OSError:
            with contextlib.suppress(OSError):
                unfinished.unlink()
            raise

    def read(self, name: str) -> bytes | None:
        """Return an image's JPEG data; None if there is no image with this name."""
        if not re.fullmatch(NAME, name):
            return None
        try:
            return (self._folder / name).read_bytes()
        except FileNotFoundError:
            return None

    def stored_images(self) -> list[StoredImage]:
        """List all stored images, the newest first."""
        images = []
        for path in self._files():
            at_ms, sensor, kind, _ = path.stem.split("_")
            images.append(StoredImage(path.name, int(at_ms), sensor, kind))
        return images[::-1]

    def forget_aged(self, now_ms: int) -> None:
        """Delete up to `AGED_MAX` images that are too old."""
        until_ms = now_ms - self._days * DAY_MS
        for path in self._files()[:AGED_MAX]:
            if int(path.stem.partition("_")[0]) < until_ms:
                path.unlink(missing_ok=True)

    def _files(self) -> list[Path]:
        """Return the files, the oldest first."""
        try:
            paths = [path for path in self._folder.iterdir() if re.fullmatch(NAME, path.name)]
        except FileNotFoundError:
            return []
        return sorted(paths)

    def _evict_for(self, more_bytes: int) -> None:
        files = [(path, _disk_usage(path.stat().st_size)) for path in self._files()]
        used = sum(usage for _, usage in files) + _disk_usage(more_bytes)
        for path, usage in files:
            if used <= self._bytes_max:
                break
            path.unlink(missing_ok=True)
            used -= usage


def _disk_usage(size: int) -> int:
    return -(-size // _BLOCK) * _BLOCK
