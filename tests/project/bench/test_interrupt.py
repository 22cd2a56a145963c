"""An interrupted benchmark leaves no process and no directory behind."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import uvloop

from bench.common.processes import Processes
from bench.common.role import BenchRole
from tests.agent.engine.processes import children, wait_until
from tests.support.waiting import DEADLINE_S


class IdleRole(BenchRole):
    async def open(self):
        pass


def processes_in(directory):
    """Return the running processes that name a directory in their command line or environment."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            try:
                data = (entry / "cmdline").read_bytes() + (entry / "environ").read_bytes()
                state = (entry / "stat").read_text().rpartition(") ")[2][0]
            except OSError:
                continue
            if os.fsencode(directory) in data and state != "Z":
                found.append(int(entry.name))
    return found


def test_process_whose_start_is_interrupted_is_awaited():
    async def interrupt():
        before = set(children(os.getpid()))
        async with Processes() as processes:
            starting = asyncio.create_task(processes.start_program("sleep", ["sleep", "60"], 0))
            while not (started := set(children(os.getpid())) - before):
                await asyncio.sleep(0)
            starting.cancel()
            await asyncio.wait([starting])
        assert not [each for each in started if os.access(f"/proc/{each}", os.F_OK)]

    uvloop.run(interrupt())


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("moment", ["while measuring", "while ending"])
async def test_interrupted_benchmark_kills_a_process_that_does_not_end(monkeypatch, moment):
    monkeypatch.setattr("bench.common.processes.STOP_S", 0.01)
    processes, started = Processes(), []

    async def benchmark():
        async with processes:
            role = await processes.start_role("stuck", f"{__name__}:{IdleRole.__name__}")
            started.append(role.pid)
            os.kill(role.pid, signal.SIGSTOP)
            asyncio.current_task().cancel()  # takes effect at the next wait
            if moment == "while measuring":
                await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(benchmark())
    left = set(started) & set(children())
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert not left
    assert not processes.path.exists()


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_all_processes_of_a_benchmark(tmp_path, number):
    benchmark = subprocess.Popen(
        [sys.executable, "-m", "bench", "heal", "--quick"],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_until(lambda: len(children(benchmark.pid)) >= 2, "two processes")
        benchmark.send_signal(number)
        assert benchmark.wait(DEADLINE_S) == 130
    finally:
        benchmark.kill()
        benchmark.wait()
    assert processes_in(tmp_path) == []
    assert list(tmp_path.iterdir()) == []
