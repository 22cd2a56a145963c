"""The fork server from which workers are forked: what they inherit, what it reports, and workers that outlive it."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.fork_server.process import ForkServerProcess
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_agent.engine.worker.process import WorkerProcess
from flockmq_agent.engine.worker.settings import WorkerSettings
from tests.agent.engine.dense_client import answers, load
from tests.agent.engine.processes import (
    children,
    descriptors,
    on_every_start,
    threads,
    wait_for_end,
    wait_until,
)
from tests.support.paths import IMPORT_PATH
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.usefixtures("own_fork_server")

SETTINGS = WorkerSettings((Kind.TFLITE,), 1, 1024, 5, EdgeTpu())


CRASH = """
import os, signal
from flockmq_agent.engine.runtimes import tflite
def crash(*_):
    os.write(2, b"the board is on fire\\n")
    os.kill(os.getpid(), signal.SIGSEGV)
tflite.TfliteBackend.invoke = crash
"""
REFUSE = """
import os
fork = os.fork
def refused():
    if os.path.exists({full!r}):
        raise OSError(11, "Resource temporarily unavailable")
    return fork()
os.fork = refused
"""


@asynccontextmanager
async def held():
    """Yield a function that starts workers from the loop's fork server."""
    fork_server = SharedForkServer.hold()

    async def fork():
        return await WorkerProcess.start(fork_server, memory.fileno(), SETTINGS, InferenceLimits())

    try:
        with wire.nameless_file() as memory:
            async with asyncio.timeout(DEADLINE_S):
                yield fork
    finally:
        await fork_server.release()


async def forked(fork):
    """Start and end one worker, and return the fork server's process id."""
    await (await fork()).close()
    return fork_server_pid()


def parent(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def fork_server_pid():
    """Return the process id of the only fork server."""
    (pid,) = children()
    return pid


@pytest.mark.slow
async def test_clients_share_one_fork_server_that_ends_with_the_last_client():
    async with FailoverClient():
        fork_server = fork_server_pid()
        async with InferenceClient() as first, InferenceClient() as second:
            workers = [client.statistics().worker_pid for client in (first, second)]
            assert len({fork_server, *workers}) == 3
            assert children(fork_server) == sorted(workers)
            await load(second)
            await answers(second)
        assert children() == [fork_server]
        assert children(fork_server) == []
    assert children() == []


@pytest.mark.slow
async def test_client_without_a_model_checks_that_workers_start_and_keeps_none():
    async with FailoverClient() as client:
        assert children(fork_server_pid()) == []
        statistics = client.statistics()
        assert statistics.worker_pid is None
        assert (statistics.workers_started, statistics.workers_lost) == (1, 0)
        assert statistics.runtime in {"ai_edge_litert", "tflite_runtime"}


@pytest.mark.slow
async def test_fork_server_has_one_thread_and_none_of_its_workers_sockets(monkeypatch, tmp_path):
    on_every_start(monkeypatch, tmp_path, "import warnings\nwarnings.simplefilter('error')\n")

    async with held() as fork:
        first = await fork()
        pid, before = fork_server_pid(), descriptors(fork_server_pid())
        gc.collect()  # files of earlier tests
        ours = descriptors()
        workers = [await fork() for _ in range(3)]
        assert threads(pid) == 1
        # Beside what it had, a pidfd for each.
        new = {name: what for name, what in descriptors(pid).items() if name not in before}
        assert len(new) == 3
        assert not [what for what in new.values() if "pidfd" not in what]
        sockets = {what for what in descriptors(pid).values() if "socket" in what}
        for worker in workers:
            has = descriptors(worker.pid)
            assert not [what for what in has.values() if "pidfd" in what]
            (own,) = (what for what in has.values() if "socket" in what)
            assert own not in sockets
            sockets.add(own)
            await worker.close()
        assert descriptors(pid) == before
        assert descriptors() == ours
        await first.close()


@pytest.mark.slow
def test_workers_have_no_pipe_of_a_fork_server_that_uvloop_starts():
    uvloop = pytest.importorskip("uvloop")

    def pipes(pid):
        return {what for what in descriptors(pid).values() if "pipe" in what}

    async def scenario():
        async with held() as fork:
            worker = await fork()
            assert not pipes(worker.pid) & pipes(fork_server_pid())
            await worker.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario())


@pytest.mark.long
async def test_fork_server_keeps_nothing_of_200_ended_workers():
    async with held() as fork:
        pid = await forked(fork)
        gc.collect()
        before = descriptors(), descriptors(pid)
        for _ in range(50):
            started = await asyncio.gather(*(fork() for _ in range(4)))
            assert len({worker.pid for worker in started}) == 4
            await asyncio.gather(*(worker.close() for worker in started))
        gc.collect()
        assert (descriptors(), descriptors(pid)) == before
        assert children(pid) == []
        assert threads(pid) == 1
        assert children() == [pid]


@pytest.mark.slow
async def test_crashed_worker_is_reported_with_its_last_output(monkeypatch, tmp_path):
    on_every_start(monkeypatch, tmp_path, CRASH)

    async with held() as fork:
        match = r"was killed by SIGSEGV \(the board is on fire\)"
        with pytest.raises(WorkerLost, match=match):
            await fork()


@pytest.mark.slow
async def test_worker_already_reaped_by_its_fork_server_can_be_killed():
    async with held() as fork:
        worker = await fork()
        os.kill(worker.pid, signal.SIGKILL)
        # Without running the event loop, which would notice it.
        wait_until(lambda: worker.pid not in children(fork_server_pid()), "it is reaped")
        worker.kill("as the test says")
        assert await worker.wait_lost() == "as the test says"


@pytest.mark.slow
async def test_workers_continue_without_their_fork_server_and_the_next_start_creates_one():
    async with InferenceClient() as client, InferenceClient() as other:
        async with asyncio.timeout(DEADLINE_S):
            await load(client)
            await load(other)
            lost, worker = fork_server_pid(), client.statistics().worker_pid
            os.kill(lost, signal.SIGKILL)
            wait_for_end(lost)
            for _ in range(20):
                await answers(client)
            assert client.statistics().worker_pid == worker
            os.kill(worker, signal.SIGKILL)
            with pytest.raises(WorkerLost) as caught:
                await answers(client)
            assert "exited with an unknown status" in caught.value.reason
            await answers(client)
            assert fork_server_pid() != lost
            assert parent(client.statistics().worker_pid) == fork_server_pid()
            await answers(other)
            assert other.statistics().workers_lost == 0


async def test_fork_server_that_fails_to_start_is_reported_with_its_last_output(
    monkeypatch, tmp_path
):
    code = "import os, sys\nprint('no such disk', file=sys.stderr, flush=True)\nos._exit(7)\n"
    on_every_start(monkeypatch, tmp_path, code)

    match = r"its fork server exited with status 7 \(no such disk\)"
    with pytest.raises(WorkerLost, match=match):
        await InferenceClient().start()
    with pytest.raises(WorkerLost, match=match):
        await FailoverClient().start()
    assert children() == []


async def test_start_of_a_fork_server_times_out(monkeypatch, tmp_path):
    on_every_start(monkeypatch, tmp_path, "import time\ntime.sleep(3600)\n")

    with pytest.raises(WorkerLost, match=r"its fork server sent no reply within 0\.2 s"):
        await InferenceClient(InferenceLimits(start_timeout_s=0.2)).start()
    assert children() == []


@pytest.mark.slow
async def test_stuck_fork_server_is_replaced(monkeypatch):
    stuck, wait_reply = None, ForkServerProcess._wait_reply

    def wait_for_healthy_ones(self, answer, timeout_s):
        """Apply the short time-out only to the stuck fork server, since a busy machine delays any other."""
        return wait_reply(self, answer, timeout_s if self._process.pid == stuck else DEADLINE_S)

    monkeypatch.setattr(ForkServerProcess, "_wait_reply", wait_for_healthy_ones)
    limits = InferenceLimits(fork_server_timeout_s=0.2, restart_backoff_s=0.001)
    async with InferenceClient(limits) as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        stuck = fork_server_pid()
        os.kill(stuck, signal.SIGSTOP)
        await answers(client)
        os.kill(client.statistics().worker_pid, signal.SIGKILL)
        with pytest.raises(WorkerLost, match="exited with an unknown status"):
            await answers(client)
        await answers(client)
        wait_for_end(stuck)
        assert fork_server_pid() != stuck


@pytest.mark.slow
async def test_failed_fork_is_reported_and_the_fork_server_continues(monkeypatch, tmp_path):
    full = tmp_path / "full"
    code = REFUSE.format(full=str(full))
    on_every_start(monkeypatch, tmp_path, code)

    async with held() as fork:
        pid = await forked(fork)
        full.touch()
        with pytest.raises(WorkerLost, match="Resource temporarily unavailable"):
            await fork()
        full.unlink()
        await (await fork()).close()
        assert fork_server_pid() == pid


@pytest.mark.slow
async def test_cancelled_start_leaves_no_worker():
    async with held() as fork:
        pid = await forked(fork)
        os.kill(pid, signal.SIGSTOP)
        starting = asyncio.create_task(fork())
        await asyncio.sleep(0)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        os.kill(pid, signal.SIGCONT)
        await (await fork()).close()
        while children(pid):
            await asyncio.sleep(0.005)
        assert threads(pid) == 1


@pytest.mark.long
def test_orphaned_workers_are_reaped_by_the_device():
    """This happens in a container, where the device is process 1."""
    program = """
import asyncio, ctypes, os, signal
from tests.agent.engine.processes import children, wait_for_end
from flockmq_agent.engine.inference_client import InferenceClient
async def main():
    async with InferenceClient() as client:
        (fork_server,), worker = children(), client.statistics().worker_pid
        os.kill(fork_server, signal.SIGKILL)
        wait_for_end(fork_server)
        os.kill(worker, signal.SIGKILL)
        while client.statistics().workers_started < 2:
            await asyncio.sleep(0.005)
    assert not children(), children()
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
asyncio.run(main())
"""
    subprocess.run(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
        timeout=DEADLINE_S,
        check=True,
    )


@pytest.mark.slow
def test_fork_server_and_workers_end_when_their_device_is_killed():
    program = """
import asyncio
from flockmq_agent.engine.inference_client import InferenceClient
async def main():
    async with InferenceClient() as one, InferenceClient() as two:
        print(one.statistics().worker_pid, two.statistics().worker_pid, flush=True)
        await asyncio.Event().wait()
asyncio.run(main())
"""
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
    ) as device:
        workers = list(map(int, device.stdout.readline().split()))
        fork_server = parent(workers[0])
        assert parent(fork_server) == device.pid
        device.kill()
        for pid in (fork_server, *workers):
            wait_for_end(pid)
