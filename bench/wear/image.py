"""An ext4 image whose written sectors are counted, including those of the file system's own journal."""

from __future__ import annotations

import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Image", "NoImageError", "mounted"]

_SECTOR_BYTES: Final = 512
_DAY_S: Final = 86_400
_MOUNT: Final = """PATH=$PATH:/usr/sbin; truncate -s 512M image; mkdir disk
mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 image; mount -o loop,noatime image disk"""


class NoImageError(Exception):
    """This machine or user cannot mount an image."""


class Image:
    """A mounted image, and the figures of its last measurement."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.figures: dict[str, float] = {}

    @contextmanager
    def measuring(self, reported_bytes: Callable[[], int]) -> Iterator[None]:
        """Measure what the disk receives within the block, and what the store reports by itself."""
        counts = {"disk_gb_day": self._written_bytes, "reported_gb_day": reported_bytes}
        before, began_s = {name: count() for name, count in counts.items()}, time.monotonic()
        yield
        days = (time.monotonic() - began_s) / _DAY_S
        self.figures = {
            name: (count() - before[name]) / days / 1e9 for name, count in counts.items()
        }

    def _written_bytes(self) -> int:
        _shell("sync --file-system .", self.path)
        device = self.path.stat().st_dev
        statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        return int(statistics.read_bytes().split()[6]) * _SECTOR_BYTES


@contextmanager
def mounted(folder: Path) -> Iterator[Image]:
    """Create an image in a folder, and mount it there.

    Raises:
        NoImageError: That has failed.
    """
    try:
        _shell(_MOUNT, folder)
    except subprocess.CalledProcessError as error:
        raise NoImageError(f"needs root and a loop device: {error.stderr.strip()}") from None
    try:
        yield Image(folder / "disk")
    finally:
        _shell("umount --lazy disk", folder)


def _shell(script: str, folder: Path) -> None:
    subprocess.run(
        ["/bin/sh", "-ec", script], cwd=folder, check=True, capture_output=True, text=True
    )
