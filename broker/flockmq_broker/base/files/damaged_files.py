"""Keeps damaged files: they are renamed to `NAME.damaged-NUMBER`, since somebody may still need what is in them."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["damaged_files", "set_aside"]

logger = get_logger(__name__)

DAMAGED_MAX: Final = 5
"""Damaged files that are kept in a folder, the newest, so that a failing disk does not fill up with them. Guess."""
_NAME: Final = re.compile(r"\.damaged(?:-(\d+))?$")


def set_aside(path: Path, reason: str, consequence: str, shown: Path | None = None) -> None:
    """Log that a file is damaged, and rename it. The oldest damaged one too many is deleted.

    Args:
        path: The file.
        reason: What is wrong with it.
        consequence: What follows from that.
        shown: Its path for the log, if it is a copy.

    Raises:
        OSError: It cannot be renamed, and stays where it is.
    """
    logger.error("%s is damaged: %s; %s", shown or path, reason, consequence)
    kept = damaged_files(path.parent)
    number = _number(kept[-1]) + 1 if kept else 1
    path.replace(path.with_name(f"{path.name}.damaged-{number}"))
    for oldest in kept[: max(0, len(kept) + 1 - DAMAGED_MAX)]:
        with contextlib.suppress(OSError):
            oldest.unlink()


def damaged_files(folder: Path) -> list[Path]:
    """Return the damaged files that are kept in a folder, the oldest first."""
    try:
        kept = [path for path in folder.iterdir() if _NAME.search(path.name)]
    except OSError:
        return []
    return sorted(kept, key=lambda path: (_number(path), path.name))


def _number(path: Path) -> int:
    """Return the number in the name of a damaged file; 0 for those of earlier releases, which have none."""
    found = _NAME.search(path.name)
    return int(found[1] or 0) if found else 0
