"""The version of flockmq. A build between two releases is named by its commit.

The build reads this file, too (`[tool.hatch.version]` in pyproject.toml).
"""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

__all__ = ["source_version", "version"]

VERSION: Final = "0.18.0.dev"
"""Of this release, or of the next one if it ends in `.dev`."""
_ROOT: Final = Path(__file__).resolve().parent.parent


@cache
def version() -> str:
    """Return the version of the running code.

    pip names a folder after it. `importlib.metadata` would find that, too, but takes 12 ms and 1.4 MB (measured).
    """
    for installed in _ROOT.glob("flockmq-*.dist-info"):
        return installed.stem.removeprefix("flockmq-")
    return source_version()


def source_version() -> str:
    """Return the version of the source beside this file, such as `0.3.0.dev202701312359+g1a2b3c4`.

    Between releases it has the time and name of the commit, so that pip sees that one build is newer than another.
    Without git or a repository, it has neither.
    """
    if not VERSION.endswith(".dev"):
        return VERSION
    command = [
        "git",
        "log",
        "-1",
        "--abbrev=8",
        "--date=format-local:%Y%m%d%H%M",
        "--format=%cd+g%h",
    ]
    try:
        commit = subprocess.run(
            command, cwd=_ROOT, env=os.environ | {"TZ": "UTC0"}, capture_output=True, check=True
        )
    except (OSError, subprocess.CalledProcessError):
        return f"{VERSION}0"
    return VERSION + commit.stdout.decode().strip()
