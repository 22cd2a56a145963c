"""Asks the system's own programs for facts that `flockmq doctor` reports."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Final

ADMIN_FOLDERS: Final = ("/usr/sbin", "/sbin")
"""The folders in which Debian keeps `iw`. They are missing from an ordinary user's PATH."""
TIMEOUT_S: Final = 10.0
"""Time-out of a program. They need milliseconds; the margin is for a busy SD card."""


def output_of(program: str, *arguments: str) -> str:
    """Return what a program prints, even if it fails; empty if it is not installed, or hangs."""
    executable = shutil.which(program, path=os.pathsep.join((*os.get_exec_path(), *ADMIN_FOLDERS)))
    if executable is None:
        return ""
    try:
        return subprocess.run(  # noqa: S603 - callers name the program
            [executable, *arguments], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        ).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
