"""The files with pictures of objects, in a folder of their own.

A file's name has all that is known of it: `{ms since 1970}_{sensor}_{kind}_{id}.jpg`. The folder itself is the list, so
no file can be forgotten. The oldest are deleted when there is no room. On failure: `OSError`.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.text.names import as_id
from flockmq_agent.sensors.images.limits import AGED_MAX
from flockmq_broker.security.identity.limits import DAY_MS

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["NAME", "Album", "Kept"]

NAME: Final = r"\d{13}_[a-z0-9-]{1,32}_[a-z0-9-]{1,32}_[a-z0-9-]{1,32}\.jpg"
_BLOCK: Final = 4096
"""Files take whole blocks of the disk."""


class Kept(NamedTuple):
    """A kept picture."""

    name: str
    """Of its file."""
    at_ms: int
    """When the object was first seen, in milliseconds since 1970."""
    sensor: str
    kind: str


class Album:
    """The pictures of one device.

    Args:
        folder: The folder; created with the first picture.
        bytes_max: The room for all files.
        days: For how long they are kept.
    """

    def __init__(self, folder: Path, bytes_max: int, days: int) -> None:
        self._folder = folder
        self._bytes_max = bytes_max
        self._days = days

    def keep(self, at_ms: int, sensor: str, kind: str, number: str, jpeg: bytes) -> None:
        """Write a picture, or replace an earlier one of the same object."""
        path = self._folder / f"{at_ms:013d}_{sensor}_{as_id(kind) or 'object'}_{number}.jpg"
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self._make_room(len(jpeg))
        unfinished = self._folder / "unfinished"
        try:
            unfinished.write_bytes(jpeg)
            unfinished.replace(path)
        except OSError:
            with contextlib.suppress(OSError):
                unfinished.unlink()
            raise

    def read(self, name: str) -> bytes | None:
        """Return a picture; None if there is none with this name."""
        if not re.fullmatch(NAME, name):
            return None
        try:
            return (self._folder / name).read_bytes()
        except FileNotFoundError:
            return None

    def kept(self) -> list[Kept]:
        """Return all pictures, the newest first."""
        found = []
        for path in self._files():
            at_ms, sensor, kind, _ = path.stem.split("_")
            found.append(Kept(path.name, int(at_ms), sensor, kind))
        return found[::-1]

    def forget_aged(self, now_ms: int) -> None:
        """Delete some of the pictures that are too old."""
        until_ms = now_ms - self._days * DAY_MS
        for path in self._files()[:AGED_MAX]:
            if int(path.stem.partition("_")[0]) < until_ms:
                path.unlink(missing_ok=True)

    def _files(self) -> list[Path]:
        """Return the files, the oldest first."""
        try:
            found = [path for path in self._folder.iterdir() if re.fullmatch(NAME, path.name)]
        except FileNotFoundError:
            return []
        return sorted(found)

    def _make_room(self, more_bytes: int) -> None:
        files = [(path, _room_of(path.stat().st_size)) for path in self._files()]
        used = sum(room for _, room in files) + _room_of(more_bytes)
        for path, room in files:
            if used <= self._bytes_max:
                break
            path.unlink(missing_ok=True)
            used -= room


def _room_of(size: int) -> int:
    return -(-size // _BLOCK) * _BLOCK
