"""Forks a device's first template from the device itself, before that has imported more than Python and numpy.

Both then share the memory of these, which is 6 MB, and import them once, which saves a tenth of a second of processor
time (measured). If the first one is lost, the next is a new program (template_process.py): a fork would also have the
device's modules, and both soon write to half of the pages that they share, since Python counts references in them.
"""

from __future__ import annotations

import contextlib
import gc
import os
import re
import socket
import traceback
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

__all__ = ["ForkedTemplate", "fork_template", "take_template"]

MODEL: Final = re.compile(rb"^[^#\n]*\bmodel\b", re.MULTILINE)
"""A device.toml has this word, outside its comments, if the device runs a model."""
BYTES_MAX: Final = 1024 * 1024
"""A device rejects larger files."""
THREADS: Final = Path("/proc/self/task")


class ForkedTemplate(NamedTuple):
    """A template that was forked, and is not in use yet."""

    pid: int
    device: socket.socket
    """The device's end of the template's socket."""
    errors: int
    """The pipe from its standard error."""


_forked: list[ForkedTemplate] = []


def fork_template(config: Path) -> None:
    """Fork the template if a device.toml has a model. Without it, the first worker starts one."""
    if not _has_model(config):
        return
    import numpy as np  # noqa: F401, PLC0415 - shared with the template

    if len([*THREADS.iterdir()]) > 1:  # a fork has no copy of them, but of their locks
        return
    with contextlib.suppress(OSError):
        _forked.append(_fork())


def take_template() -> ForkedTemplate | None:
    """Return the forked template to its first caller."""
    return _forked.pop() if _forked else None


def _has_model(config: Path) -> bool:
    """Return whether a device.toml has a model. A pipe is left to the device, since it can be read only once."""
    try:
        is_usual = config.is_file() and config.stat().st_size <= BYTES_MAX
        return is_usual and MODEL.search(config.read_bytes()) is not None
    except OSError:
        return False


def _fork() -> ForkedTemplate:
    """Raises OSError."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    errors, its_errors = os.pipe()
    gc.freeze()
    pid = os.fork()
    if pid == 0:
        ours.close()
        os.close(errors)
        _become_template(theirs, its_errors)
    theirs.close()
    os.close(its_errors)
    return ForkedTemplate(pid, ours, errors)


def _become_template(device: socket.socket, errors: int) -> NoReturn:
    """Run the template in this forked process, then exit."""
    status = 1
    try:
        nothing = os.open(os.devnull, os.O_RDWR)
        for stream, descriptor in enumerate((nothing, nothing, errors)):
            os.dup2(descriptor, stream)
        os.close(nothing)
        os.close(errors)
        from flockmq_agent.inference.engine.worker.fork_server.main import serve  # noqa: PLC0415 - not for the device

        serve(device)
        status = 0
    except BaseException:  # noqa: BLE001 - the device reads it from standard error
        traceback.print_exc()
    finally:
        os._exit(status)
