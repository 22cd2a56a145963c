"""Forks the first fork server from the device process, while that has imported only Python and numpy.

Both processes then share 6 MB of memory and import these modules once, which saves 0.1 s of CPU time (measured). If
this fork server is lost, its successor is started as a new program (`process.py`). A later fork would also
inherit the device's modules, and reference counting would soon make both processes copy half of their shared pages.
"""

from __future__ import annotations

import contextlib
import gc
import os
import re
import socket
import sys
import traceback
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

MODEL: Final = re.compile(rb"^[^#\n]*\bmodel\b|^swarm\b", re.MULTILINE)
"""Detects a device.toml that may have a model: matches `model` outside comments, or the key `swarm`."""
BYTES_MAX: Final = 1024 * 1024
"""Maximum size of device.toml; a device rejects larger files."""
THREADS: Final = Path("/proc/self/task")


class EarlyForkServer(NamedTuple):
    """A fork server that was forked at start-up and is not in use yet."""

    pid: int
    device: socket.socket
    """The device's end of the fork server's socket."""
    errors: int
    """Read end of the pipe from the fork server's standard error."""


_forked: list[EarlyForkServer] = []


def start_early_fork_server(config: Path) -> None:
    """Fork the fork server if device.toml has a model. Otherwise the first request for a worker starts it."""
    if sys.platform != "linux" or not _has_model(config):
        return
    import numpy as np  # noqa: F401, PLC0415 - imported before the fork, to share its memory

    if (
        len([*THREADS.iterdir()]) > 1
    ):  # a fork would inherit other threads' locks, but not the threads
        return
    with contextlib.suppress(OSError):
        _forked.append(_fork())


def take_early_fork_server() -> EarlyForkServer | None:
    """Return the early fork server to the first caller; None to later callers, or if none was forked."""
    return _forked.pop() if _forked else None


def _has_model(config: Path) -> bool:
    """Return whether a device.toml has a model. A pipe is not read here, since it can be read only once."""
    try:
        is_usual = config.is_file() and config.stat().st_size <= BYTES_MAX
        return is_usual and MODEL.search(config.read_bytes()) is not None
    except OSError:
        return False


def _fork() -> EarlyForkServer:
    """Fork this process, and run the fork server in the child. Raises OSError."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    errors, child_errors = os.pipe()
    gc.freeze()
    pid = os.fork()
    if pid == 0:
        ours.close()
        os.close(errors)
        _become_fork_server(theirs, child_errors)
    theirs.close()
    os.close(child_errors)
    return EarlyForkServer(pid, ours, errors)


def _become_fork_server(device: socket.socket, errors: int) -> NoReturn:
    """Run the fork server in this forked process, then exit."""
    status = 1
    try:
        devnull = os.open(os.devnull, os.O_RDWR)
        for stream, descriptor in enumerate((devnull, devnull, errors)):
            os.dup2(descriptor, stream)
        os.close(devnull)
        os.close(errors)
        from flockmq_agent.engine.worker.fork_server.main import serve  # noqa: PLC0415 - only the forked child needs it

        serve(device)
        status = 0
    except BaseException:  # noqa: BLE001 - the device reads the traceback from standard error
        traceback.print_exc()
    finally:
        os._exit(status)
