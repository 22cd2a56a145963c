"""Checks whether a device can store its state, and whether any of it was damaged."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.doctor.finding import Finding
from flockmq_agent.contract.text.typed_values import exists
from flockmq_broker.api.runtime import damaged_files

if TYPE_CHECKING:
    from collections.abc import Iterator

FREE_MB_MIN: Final = 64
"""Required free space: more than the mesh's store and the models need together."""
MOUNTS: Final = Path("/proc/self/mounts")
MEMORY_FILE_SYSTEMS: Final = {"tmpfs", "ramfs"}
UNSTORED: Final = "a device that cannot write to its disk acknowledges no messages"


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
    if _is_in_memory(existing.resolve()):
        yield Finding(
            "warn",
            f"{state} is in memory (tmpfs or an overlay on it), so each boot loses acknowledged messages, models and "
            "renewed certificates",
            "keep the state on a disk: docs/features/raspberry-pi.md#a-read-only-sd-card",
        )
    if damaged := damaged_files(state):
        names = ", ".join(path.name for path in damaged)
        advice = "the device's log says what was lost; delete them if nobody needs them"
        yield Finding("warn", f"damaged files are kept in {state}: {names}", advice)


def _is_in_memory(folder: Path) -> bool:
    """Return whether a folder's files are stored in RAM. An overlay file system writes to its upper folder."""
    file_system, options = _mount_of(folder)
    if file_system == "overlay" and (upper := re.search(r"upperdir=([^,]+)", options)):
        file_system, _ = _mount_of(Path(upper[1]))
    return file_system in MEMORY_FILE_SYSTEMS


def _mount_of(folder: Path) -> tuple[str, str]:
    """Return the type and the options of the file system that holds a folder; empty if they are unknown."""
    try:
        lines = os.fsdecode(MOUNTS.read_bytes()).splitlines()
    except OSError:
        return "", ""
    mounts = {}
    for line in lines:  # a later mount hides an earlier one at the same place
        _, mount_point, file_system, options, *_ = (
            field.replace(r"\040", " ") for field in line.split(" ")
        )
        mounts[Path(mount_point)] = file_system, options
    return next((mounts[path] for path in (folder, *folder.parents) if path in mounts), ("", ""))
