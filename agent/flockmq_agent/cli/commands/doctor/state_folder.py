"""Checks whether a device can store its state, and whether any of it was damaged."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from flockmq_agent.cli.commands.doctor.finding import Finding
from flockmq_agent.contract.text.typed_values import exists
from flockmq_broker.api.runtime import damaged_files

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["check_state_folder"]

FREE_MB_MIN: Final = 64
"""Required free space: more than the mesh's store and the models need together."""
UNSTORED: Final = "a device that cannot store acknowledges no messages"


def check_state_folder(state: Path) -> Iterator[Finding]:
    """Check a device's state folder, which need not exist yet."""
    existing = next(p for p in (state, *state.absolute().parents) if exists(p))
    disk = os.statvfs(existing)
    free_mb = disk.f_bavail * disk.f_frsize // 1_000_000
    if disk.f_flag & os.ST_RDONLY:
        advice = f"mount it writable (`dmesg` may show why it is not); {UNSTORED}"
        yield Finding("missing", f"the disk of {state} is read-only", advice)
    elif not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
        yield Finding(
            "missing",
            f"this user may not write to {existing}, and this device stores its state in {state}",
            "run this as the user that runs the device, who must own the folder",
        )
    elif disk.f_files and not disk.f_favail:
        advice = f"delete some files; {UNSTORED}"
        yield Finding("missing", f"the disk of {state} has no free inodes for more files", advice)
    elif free_mb < FREE_MB_MIN:
        yield Finding("missing", f"{free_mb} MB free for {state}", f"free some space; {UNSTORED}")
    else:
        yield Finding("ok", f"{free_mb} MB free for {state}")
    if damaged := damaged_files(state):
        names = ", ".join(path.name for path in damaged)
        advice = "the device's log says what was lost; delete them if nobody needs them"
        yield Finding("warn", f"damaged files are kept in {state}: {names}", advice)
