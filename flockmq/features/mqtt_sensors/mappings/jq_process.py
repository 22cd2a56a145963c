"""Runs jq in a process of its own (`jq_worker.py`), so that no expression can hang the device or fill its memory.

A call waits for its answer, so a running device calls from a thread (`sensor.py`). The wait is
bounded by the worker's CPU time, so a busy computer makes no sound expression fail. All expressions share one worker.
"""

from __future__ import annotations

import atexit
import importlib.util
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from flockmq.features.mqtt_sensors.mappings import jq_worker

COMPILE_S: Final = 2.0
"""The CPU time for compiling an expression: a hundred times what a recipe takes on a server."""
STALL_S: Final = 2.0
"""How long the worker may be kept from running, as by other processes, before it is replaced. An estimate."""


class JqEndedError(Exception):
    """The worker has ended without an answer. The text says why."""


class JqAnswer(NamedTuple):
    """What an expression has made of one input."""

    results: list[Any]
    """Those before the failure, if there is one."""
    failure: str
    cpu_s: float


def jq_folder() -> Path | None:
    """Return the folder from which the package jq is imported; None if it is not installed, as on 32-bit systems."""
    spec = importlib.util.find_spec("jq")
    return Path(spec.origin).parent if spec and spec.origin else None


class _JqProcess:
    """The worker, which starts at the first call, and again after it has ended."""

    def __init__(self) -> None:
        self._worker: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._lock = threading.Lock()  # a program may run devices in several threads
        atexit.register(self._end)

    def run(self, text: str, content: str | None, cpu_s: float, results_max: int) -> JqAnswer:
        """Run an expression on a JSON text; with None, only compile it. Raises JqEndedError."""
        with self._lock:
            try:
                connection = self._connection()
                connection.settimeout(STALL_S + cpu_s + (COMPILE_S if content is None else 0))
                jq_worker.send(connection, (text, COMPILE_S, content, cpu_s, results_max))
                return JqAnswer(*jq_worker.receive(connection))
            except (EOFError, OSError) as error:
                why = _why_ended(self._end(), error)
                with suppress(OSError):  # the next worker starts while the device goes on
                    self._connection()
                raise JqEndedError(why) from None
            except BaseException:
                self._end()  # or the next call would get this one's answer
                raise

    def _connection(self) -> socket.socket:
        if self._worker is not None and self._worker[0].poll() is not None:
            self._end()
        if self._worker is None:
            ours, theirs = socket.socketpair()
            script = jq_worker.__file__, str(theirs.fileno()), str(jq_folder())
            with theirs:
                try:
                    process = subprocess.Popen(  # noqa: S603 - this program's own file
                        [sys.executable, "-P", "-S", *script],
                        stdin=subprocess.DEVNULL,
                        stdout=subprocess.DEVNULL,
                        stderr=subprocess.DEVNULL,
                        pass_fds=[theirs.fileno()],
                        start_new_session=True,  # Ctrl-C is for the device
                    )
                except OSError:
                    ours.close()
                    raise
            self._worker = process, ours
        return self._worker[1]

    def _end(self) -> int | None:
        """End the worker, and return its exit status; None if there is no worker."""
        if self._worker is None:
            return None
        (process, connection), self._worker = self._worker, None
        process.kill()
        connection.close()
        return process.wait()


def _why_ended(status: int | None, error: Exception) -> str:
    if status is None:
        return f"its process cannot be started: {error}"
    if status == -signal.SIGPROF:
        return "the expression takes too long; check it for endless loops, or select less data"
    if isinstance(error, TimeoutError):
        return "its process does not answer; check the computer's load"
    return (
        f"it has crashed, or needs over {jq_worker.MEMORY_MIB_MAX} MiB; check the expression for endless loops, or "
        "select less data"
    )


JQ: Final = _JqProcess()
