"""Unpacks the project's own archives: earlier releases, and their stored state."""

from __future__ import annotations

import tarfile
from io import BytesIO
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["unpack"]


def unpack(packed: bytes, folder: Path) -> None:
    """Write the files of a tar archive into a folder."""
    with tarfile.open(fileobj=BytesIO(packed)) as archive:
        # Python 3.12 warns without a filter, and 3.11.2 of Raspberry Pi OS 12 has none.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
