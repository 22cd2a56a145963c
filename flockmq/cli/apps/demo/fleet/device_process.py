"""Controls a device's process: starts it, reads its records, sends commands, and stops or kills it.

Each process has its own session. So Ctrl-C only reaches the demo, and everything that a device started is killed with
it. Standard error goes to a log file, whose last line is quoted if the device exits unexpectedly. `drain` must be
called often, and never blocks.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import signal
import subprocess
import sys
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.demo.device_messages import (
    Command,
    CommandResult,
    Record,
    StopDevice,
    read_records,
    write_command,
)
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from pathlib import Path

PIPE_BYTES: Final = 1024 * 1024
"""Size of the pipe for records: ten times what a device reports after a partition of a minute."""
READ_BYTES: Final = 256 * 1024
"""Bytes per read: a quarter of the pipe, so that the screen is updated promptly. The value is an estimate, not
measured."""
ANSWER_S: Final = 30.0
"""Timeout for an answer. A command takes milliseconds, unless the machine is busy or the device is stuck. The value is
an estimate, not measured."""
STOP_S: Final = 5.0
"""Timeout for stopping: slightly more than the device's own limit (`child.py`)."""


class DeviceCommandError(FlockmqError):
    """A device could not carry out a command, or did not answer."""


class DeviceProcess:
    """One process of a device, from start to exit.

    Args:
        name: The device's id.
        config: The device's device.toml.
        log: File to which the process's standard error is appended.
        modules: A further folder from which the device can import modules.
    """

    def __init__(self, name: str, config: Path, log: Path, modules: Path | None = None) -> None:
        self.name = name
        self._log = log
        self._rest = b""
        self._number = 0
        self._answers: dict[int, asyncio.Future[CommandResult]] = {}
        self._stop_requested = False
        self._closed = False
        with log.open("ab") as errors:
            self._process = subprocess.Popen(  # noqa: S603 - the command runs flockmq's own module
                [
                    sys.executable,
                    "-P",
                    "-m",
                    "flockmq.cli.apps.demo.fleet.child",
                    "--config",
                    str(config),
                    *(("--modules", str(modules)) if modules else ()),
                ],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                bufsize=0,
                start_new_session=True,
            )
        self.pid = self._process.pid
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input = self._process.stdin.fileno()
        self._output = self._process.stdout.fileno()
        os.set_blocking(self._input, False)
        os.set_blocking(self._output, False)
        with contextlib.suppress(OSError):  # a smaller pipe works too
            fcntl.fcntl(self._output, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    @property
    def ended_unexpectedly(self) -> bool:
        """Whether the process has exited without being asked to."""
        return not self._stop_requested and self._process.poll() is not None

    @property
    def was_killed(self) -> bool:
        """Whether the process was killed from outside with SIGKILL."""
        return self.ended_unexpectedly and self._process.returncode == -signal.SIGKILL

    def explain_end(self) -> str:
        """Explain why the process exited, from its signal or status and the last line of its log."""
        lines = self._log.read_text(errors="replace").split("\n")
        messages = [line.strip() for line in lines if line.strip()]
        status = self._process.returncode
        if messages and status >= 0:
            return messages[-1]
        how = f"status {status}" if status >= 0 else signal.Signals(-status).name
        last = f"the last line of its log is: {messages[-1]}" if messages else "its log is empty"
        return f"{how}, and {last}"

    def drain(self) -> list[Record]:
        """Return new records, and pass command results to the waiting callers.

        Raises:
            MalformedLineError: The device wrote a line that is not a list of records.
        """
        data = b"" if self._closed else self._read()
        if not data:
            return []
        *lines, self._rest = (self._rest + data).split(b"\n")
        records: list[Record] = []
        for line in lines:
            for record in read_records(line):
                if isinstance(record, CommandResult):
                    answer = self._answers.pop(record.number, None)
                    if answer is not None and not answer.done():
                        answer.set_result(record)
                else:
                    records.append(record)
        return records

    async def ask(self, make: type[Command], /, **fields: Any) -> CommandResult:
        """Send a command and wait for its result.

        Raises:
            DeviceCommandError: The command failed, or was not answered in time.
        """
        self._number += 1
        number = self._number
        self._write(make(number=number, **fields))
        answer = asyncio.get_running_loop().create_future()
        self._answers[number] = answer
        try:
            async with time_limit(ANSWER_S):
                done: CommandResult = await answer
        except TimeoutError:
            raise DeviceCommandError(
                f"{self.name} did not answer {make.__name__} within {ANSWER_S:g} s"
            ) from None
        finally:
            self._answers.pop(number, None)
        if done.problem is not None:
            raise DeviceCommandError(f"{self.name}: {done.problem}")
        return done

    def crash(self) -> None:
        """Kill the process as a user would. `was_killed` is true afterwards."""
        self._process.kill()

    def kill(self) -> list[Record]:
        """Kill the process with SIGKILL if it still runs, and return its last records."""
        self._stop_requested = True
        self._process.kill()
        self._process.wait()
        records = self.drain()
        for answer in self._answers.values():
            if not answer.done():
                answer.set_exception(DeviceCommandError(f"{self.name} was killed"))
        self._close()
        return records

    def request_stop(self) -> None:
        """Send the command to stop. Call `wait_stopped` afterwards."""
        if not self._stop_requested:
            self._stop_requested = True
            with contextlib.suppress(DeviceCommandError):
                self._write(StopDevice())

    async def wait_stopped(self) -> None:
        """Wait up to STOP_S for the process to exit, then kill its process group."""
        with contextlib.suppress(TimeoutError):
            async with time_limit(STOP_S):
                while self._process.poll() is None:
                    self.drain()  # a full pipe would block the device
                    await asyncio.sleep(0.01)
        self.kill_all()

    def kill_all(self) -> None:
        """Kill the process and everything that it started."""
        self._stop_requested = True
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self._process.wait()
        self._close()

    def _read(self) -> bytes:
        """Read the available data, at most one pipe's capacity, so that one device cannot delay the others."""
        chunks: list[bytes] = []
        with contextlib.suppress(BlockingIOError):
            for _ in range(PIPE_BYTES // READ_BYTES):
                chunk = os.read(self._output, READ_BYTES)
                chunks.append(chunk)
                if len(chunk) < READ_BYTES:
                    break
        return b"".join(chunks)

    def _write(self, command: Command) -> None:
        try:
            os.write(self._input, write_command(command))
        except OSError as error:
            raise DeviceCommandError(
                f"{self.name} accepts no more commands: {error.strerror}"
            ) from None

    def _close(self) -> None:
        self._closed = True
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
