"""Starts `flockmq broker`, of this version or of release 0.1.0, which is taken from the repository's history."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING, Final

from bench.brokers.brokers import PlainBroker
from bench.common.archives import unpack
from bench.common.compiled import ROOT
from bench.common.processes import free_port, program

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import Processes

__all__ = ["start_broker", "start_release"]

_RELEASE: Final = "072a2fe"
"""The commit of release 0.1.0."""


async def start_broker(
    processes: Processes, source: Path = ROOT, module: str = "flockmq"
) -> PlainBroker:
    """Start the program `module`, whose packages are in `source`, with an empty state directory."""
    port, state = free_port(), processes.directory("state")
    command = [sys.executable, "-P", "-m", module, "broker"]
    command += ["--port", str(port), "--state", str(state)]
    pid = await processes.start_program("flockmq", command, port, source=source)
    return PlainBroker(pid, port)


async def start_release(processes: Processes) -> PlainBroker | str:
    """Start release 0.1.0, or return why it cannot take part."""
    source = processes.directory("release")
    return _extract_release(source) or await start_broker(processes, source, "agent.cli")


def _extract_release(folder: Path) -> str | None:
    """Write the packages of the release into a folder; return why that is impossible, or None."""
    git = program("git")
    if git is None:
        return "git is not installed"
    packed = subprocess.run(
        [git, "archive", _RELEASE, "agent", "broker"], cwd=ROOT, capture_output=True, check=False
    )
    if packed.returncode:
        return "needs the history of the repository"
    unpack(packed.stdout, folder)
    return None
