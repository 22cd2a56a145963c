"""Quarantines corrupt files as `NAME.damaged-NUMBER`, since somebody may still need their contents."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from pathlib import Path

logger = get_logger(__name__)

DAMAGED_MAX: Final = 5
"""Only this many corrupt files are kept per folder, so that they do not fill a failing disk. An estimate."""
_NAME: Final = re.compile(r"\.damaged(?:-(\d+))?$")


def set_aside(path: Path, reason: str, consequence: str, shown: Path | None = None) -> None:
    """Log that a file is corrupt, and rename it. The oldest such files beyond DAMAGED_MAX are deleted.

    Args:
        path: The file.
        reason: What is wrong with the file.
        consequence: Describes the effect of the damage.
        shown: The path to log instead, if the file is a copy.

    Raises:
        OSError: The file cannot be renamed, and stays where it is.
    """
    logger.error("%s is damaged: %s; %s", shown or path, reason, consequence)
    damaged_paths = damaged_files(path.parent)
    number = _number(damaged_paths[-1]) + 1 if damaged_paths else 1
    path.replace(path.with_name(f"{path.name}.damaged-{number}"))
    for oldest in damaged_paths[: max(0, len(damaged_paths) + 1 - DAMAGED_MAX)]:
        with contextlib.suppress(OSError):
            oldest.unlink()


def damaged_files(folder: Path) -> list[Path]:
    """Return the damaged files that are kept in a folder, the oldest first."""
    try:
        damaged_paths = [path for path in folder.iterdir() if _NAME.search(path.name)]
    except OSError:
        return []
    return sorted(damaged_paths, key=lambda path: (_number(path), path.name))


def _number(path: Path) -> int:
    """Return the number in the name of a damaged file; 0 for those of earlier releases, which have none."""
    matched = _NAME.search(path.name)
    return int(matched[1] or 0) if matched else 0
