"""Starts the processes of a benchmark, sends them requests, and always ends them, by their ids.

Each process leads its own session, so Ctrl-C reaches only the benchmark, which then ends them all. Roles end when their
input closes, so they do not even outlive a benchmark that is killed. All files are in one temporary directory, which is
removed at the end.

Needs Linux and loopback. If a role ends or does not answer, the error has the last line of its log.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final, Self

from bench.common.checkouts import import_path
from bench.common.procfs import cpu_s, family
from flockmq_broker.base.runtime.completion import run_to_completion

__all__ = ["BenchFailed", "Processes", "RoleProcess", "free_port", "program", "run_flockmq"]

ANSWER_S: Final = 120.0
"""Time-out for a role's answer; every window is shorter."""
NICENESS: Final = 19
"""The lowest priority."""
STOP_S: Final = 5.0
PORTS: Final = (10_000, 32_000)
_GIVEN: Final[set[int]] = set()
"""Ports already returned; their programs may not listen yet."""
LISTEN_S: Final = 60.0
LINE_BYTES_MAX: Final = 64 * 1024 * 1024


class BenchFailed(Exception):
    """Raised when a benchmark cannot continue; the text explains why."""


def free_port() -> int:
    """Return a free port, for programs that cannot choose one themselves.

    It is outside the range that the kernel uses for outgoing connections, of which a large fleet has hundreds.
    """
    while True:
        port = random.randrange(*PORTS)
        if port in _GIVEN:
            continue
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            _GIVEN.add(port)
            return port


def program(name: str) -> str | None:
    """Return where a program is installed; daemons may be outside of PATH."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/usr/local/sbin")


def _environment() -> dict[str, str]:
    """Return the environment in which Python imports the measured checkout, and orders its sets alike in each run."""
    path = os.pathsep.join(map(str, import_path()))
    return os.environ | {"PYTHONPATH": path, "PYTHONSAFEPATH": "1", "PYTHONHASHSEED": "0"}


async def run_flockmq(*arguments: str) -> None:
    """Run the command `flockmq`, and raise BenchFailed with its output if it fails."""
    pipe, merged = asyncio.subprocess.PIPE, asyncio.subprocess.STDOUT
    command = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "flockmq", *arguments, stdout=pipe, stderr=merged, env=_environment()
    )
    output, _ = await command.communicate()
    if command.returncode:
        raise BenchFailed(f"flockmq {' '.join(arguments[:2])}: {output.decode().strip()}")


class RoleProcess:
    """A role that runs in its own Python process; see `bench.common.role`."""

    def __init__(
        self, name: str, process: asyncio.subprocess.Process, log: Path, *, timed: bool
    ) -> None:
        self.name = name
        self.pid = process.pid
        self._timed = timed
        self.opened: Any = None
        """The role's answer to `open`."""
        self._process = process
        self._log = log
        self._lock = asyncio.Lock()

    def lower_priority(self) -> None:
        """Give this process the lowest priority, because it represents another machine, if times are measured.

        Started with `chrt --rr 10`, a benchmark has real-time priority, and others on a busy machine do not delay it.
        """
        if not self._timed:
            return
        if os.sched_getscheduler(0) == os.SCHED_RR:
            for thread in Path(f"/proc/{self.pid}/task").iterdir():
                os.sched_setscheduler(int(thread.name), os.SCHED_RR, os.sched_param(1))
            return
        os.setpriority(os.PRIO_PROCESS, self.pid, NICENESS)
        # The kernel divides the CPU among sessions first, then among their processes.
        with contextlib.suppress(OSError):  # the kernel does not support it
            Path(f"/proc/{self.pid}/autogroup").write_text(str(NICENESS))

    async def ask(self, verb: str, /, **arguments: Any) -> Any:
        """Send a request, and return its answer.

        Raises:
            BenchFailed: The process ended, failed or did not answer.
        """
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        line = b""
        async with self._lock:
            try:
                self._process.stdin.write(json.dumps([verb, arguments]).encode() + b"\n")
                async with asyncio.timeout(ANSWER_S):
                    line = await self._process.stdout.readline()
            except TimeoutError:
                raise BenchFailed(f"{self.name} did not {verb} within {ANSWER_S:g} s") from None
            except ConnectionError:
                pass  # the process ended; its log has the reason
        if not line:
            raise BenchFailed(f"{self.name} ended: {_last_line(self._log)}")
        answer = json.loads(line)
        if "problem" in answer:
            raise BenchFailed(f"{self.name} could not {verb}: {answer['problem']}")
        return answer["value"]


def _last_line(log: Path) -> str:
    lines = [line.strip() for line in log.read_text(errors="replace").splitlines()]
    return next((line for line in reversed(lines) if line), "its log is empty")


class Processes:
    """Starts and ends the processes of one benchmark, and holds their directory; use it with `async with`.

    Args:
        timed: Whether times are measured. Otherwise all have the same priority, since those with the lowest hardly run
            on a busy machine.
    """

    def __init__(self, *, timed: bool = True) -> None:
        self._timed = timed
        self._directory = tempfile.TemporaryDirectory(prefix="flockmq-bench-")
        self.path = Path(self._directory.name)
        self._processes: list[asyncio.subprocess.Process] = []
        self._count = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        with self._directory:
            await self.clear()

    def directory(self, name: str) -> Path:
        """Create a directory for one process."""
        self._count += 1
        path = self.path / f"{self._count}-{name}"
        path.mkdir()
        return path

    async def start_role(self, name: str, module: str, **settings: Any) -> RoleProcess:
        """Start a role (`module:Class`) and return when it is ready.

        Raises:
            BenchFailed: It could not start.
        """
        log = self.directory(name) / "log"
        process = await self._spawn(
            [sys.executable, "-m", "bench.common.role", module],
            log,
            asyncio.subprocess.PIPE,
        )
        role = RoleProcess(name, process, log, timed=self._timed)
        role.opened = await role.ask("open", **settings)
        return role

    async def start_program(self, name: str, command: list[str], port: int) -> int:
        """Start a program and return its process id when it listens on `port`.

        Raises:
            BenchFailed: It does not listen in time.
        """
        log = self.directory(name) / "log"
        process = await self._spawn(command, log, asyncio.subprocess.DEVNULL)
        deadline = asyncio.get_running_loop().time() + LISTEN_S
        while True:
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.close()
                return process.pid
            if process.returncode is not None or asyncio.get_running_loop().time() > deadline:
                raise BenchFailed(f"{name} does not listen: {_last_line(log)}")
            await asyncio.sleep(0.02)

    async def run_module(self, module: str, /, **settings: Any) -> Any:
        """Run a module with its settings as a JSON argument, and return the line of JSON that it prints.

        Raises:
            BenchFailed: It printed nothing.
        """
        log = self.directory("module") / "log"
        command = [sys.executable, "-m", module, json.dumps(settings)]
        process = await self._spawn(command, log, asyncio.subprocess.PIPE)
        assert process.stdout is not None
        try:
            line = await process.stdout.readline()
        except asyncio.CancelledError:
            process.terminate()
            raise
        if not line:
            raise BenchFailed(f"{module} ended: {_last_line(log)}")
        return json.loads(line)

    def cpu_s(self) -> float:
        """Return the CPU time of all processes and their children, user and system."""
        pids = {process.pid for process in self._processes}
        return cpu_s(set().union(*family(pids).values())) or 0.0

    async def kill(self, pid: int) -> None:
        """End one of the processes and its children at once, so that they can neither save nor send anything."""
        (process,) = (each for each in self._processes if each.pid == pid)
        os.killpg(pid, signal.SIGKILL)
        await process.wait()
        self._processes.remove(process)

    async def clear(self) -> None:
        """End all processes, the last one first, even if the caller is cancelled."""
        # This needs its own task: in a cancelled one, Python 3.11.2 turns a time-out into CancelledError.
        await run_to_completion(self._end_all())

    async def _end_all(self) -> None:
        processes, self._processes = self._processes[::-1], []
        for process in processes:
            if process.stdin is not None:
                process.stdin.close()
            elif process.returncode is None:
                process.terminate()
        for process in processes:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_S):
                    await process.wait()
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()

    async def _spawn(self, command: list[str], log: Path, stdin: int) -> asyncio.subprocess.Process:
        with log.open("ab") as errors:
            start = asyncio.create_subprocess_exec(
                *command,
                stdin=stdin,
                stdout=asyncio.subprocess.PIPE if stdin == subprocess.PIPE else errors,
                stderr=errors,
                start_new_session=True,
                limit=LINE_BYTES_MAX,
                env=_environment(),
            )
            # If the start itself were cancelled, uvloop would kill the process without waiting for its end.
            process = await run_to_completion(start, discard=self._processes.append)
        self._processes.append(process)
        return process
