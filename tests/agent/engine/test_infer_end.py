"""Inferences that are cancelled, clients that stop, and workers that lose their device: nothing is left behind."""

import asyncio
import gc
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from flockmq_agent.core.interfaces.backend import ModelRejected
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage
from flockmq_agent.engine.worker.settings import WorkerSettings
from tests.agent.engine import tiny_models
from tests.agent.engine.dense_client import DENSE, OTHER, X, answers, load
from tests.agent.engine.processes import children, descriptors, wait_for_end
from tests.support.paths import IMPORT_PATH
from tests.support.waiting import DEADLINE_S, until

SETTINGS = WorkerSettings((Kind.TFLITE,), 1, 1024, 0.001, EdgeTpu())


async def test_cancelled_inference_does_not_disturb_the_next():
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        os.kill(client.statistics().worker_pid, signal.SIGSTOP)
        under_way = asyncio.Event()

        def fill(into):
            into[...] = 7.0
            under_way.set()

        task = asyncio.create_task(client.infer_filled(fill))
        await under_way.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await answers(client)
        assert client.statistics().workers_lost == 1


async def test_stop_ends_the_current_inference_and_leaves_no_process():
    client = InferenceClient(InferenceLimits(stop_grace_s=0.05))
    await client.start()
    await load(client)
    pid = client.statistics().worker_pid
    os.kill(pid, signal.SIGSTOP)
    under_way = asyncio.Event()

    def fill(into):
        into[...] = 7.0
        under_way.set()

    first = asyncio.create_task(client.infer_filled(fill))
    await under_way.wait()
    second = asyncio.create_task(client.infer(X))
    await client.stop()
    for task in (first, second):
        with pytest.raises(WorkerLost):
            await task
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    await client.stop()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("turns", [0, 1, 2, 3])
async def test_cancelled_stop_completes(own_fork_server, turns):
    """A device may stop while it ends a worker for another reason."""

    client = InferenceClient()
    await client.start()
    stopping = asyncio.create_task(client.stop())
    for _ in range(turns + 1):
        await asyncio.sleep(0)
    stopping.cancel()
    with pytest.raises(asyncio.CancelledError):
        await stopping
    assert client._memory.closed
    assert children() == []


@pytest.mark.slow
async def test_every_stop_waits_for_the_end(own_fork_server):
    client = InferenceClient()
    await client.start()
    first = asyncio.create_task(client.stop())
    await asyncio.sleep(0)
    await client.stop()
    assert client._memory.closed
    assert children() == []
    await first


async def test_worker_ignores_signals_to_the_process_group():
    async def scenario():
        async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
            await load(client)
            pid = client.statistics().worker_pid
            for number in (signal.SIGINT, signal.SIGTERM):
                os.kill(pid, number)
                await answers(client)
            assert client.statistics().workers_lost == 0
            assert oom_score(pid) > 0

    def oom_score(pid):
        return int(Path(f"/proc/{pid}/oom_score_adj").read_text())

    await scenario()


@pytest.mark.slow
@pytest.mark.parametrize("busy", [False, True])
def test_worker_ends_when_its_device_is_killed(busy):
    program = """
import asyncio, os, signal, sys
from tests.agent.engine import tiny_models
from flockmq_agent.engine.inference_client import InferenceClient
async def main(busy):
    async with InferenceClient() as client:
        model = tiny_models.read("dense")
        await client.load(model, tiny_models.sha256(model))
        print(client.statistics().worker_pid, flush=True)
        while busy:
            await client.infer(tiny_models.features(1, 2, 3, 4))
        await asyncio.Event().wait()
asyncio.run(main(sys.argv[1] == "True"))
"""
    with subprocess.Popen(
        [sys.executable, "-c", program, str(busy)],
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
    ) as device:
        worker = int(device.stdout.readline())
        os.kill(worker, 0)
        device.kill()
        wait_for_end(worker)


@pytest.mark.slow
def test_worker_stuck_in_the_runtime_ends_after_its_device():
    program = """
import sys, time
from flockmq_agent.engine.worker import main as worker
from flockmq_agent.core.interfaces.backend import Runtime
from flockmq_agent.engine.worker.settings import WorkerSettings
def find(kind, edge_tpu):
    return Runtime("stuck", lambda model, num_threads: time.sleep(3600))
worker.run(WorkerSettings.unpack(sys.argv[1].encode()), int(sys.argv[2]), int(sys.argv[3]), find)
"""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs, wire.nameless_file() as memory:
        settings = SETTINGS.pack().decode()
        numbers = theirs.fileno(), memory.fileno()
        with subprocess.Popen(
            [sys.executable, "-c", program, settings, *map(str, numbers)],
            pass_fds=numbers,
            env={**os.environ, "PYTHONPATH": IMPORT_PATH},
        ) as process:
            assert WorkerMessage.unpack(ours.recv(wire.MESSAGE_BYTES_MAX)).text == "stuck"
            socket.send_fds(
                ours, [WorkerMessage(Verb.LOAD, 1, 0, b"tflite").pack()], [memory.fileno()]
            )
            ours.close()
            assert process.wait(DEADLINE_S) == -signal.SIGALRM


@pytest.mark.slow
async def test_restarted_client_keeps_no_memory_of_earlier_workers():
    def mapped():
        gc.collect()
        return Path("/proc/self/maps").read_text(encoding="utf-8").count("memfd:flockmq")

    before = mapped()
    client = FailoverClient()
    for _ in range(3):
        async with client:
            files = {Kind.TFLITE: ModelFile(DENSE, tiny_models.sha256(DENSE))}
            client.use(await client.prepare(files))
            await client.infer_filled(lambda into: into.fill(0.5))
    assert mapped() <= before
    assert client.statistics().inferences == 3


@pytest.mark.long
async def test_no_descriptor_or_process_is_left_open(own_fork_server):
    def held():
        gc.collect()
        return sorted(descriptors()), children()

    before = held()
    for _ in range(3):
        async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
            await load(client)
            await load(client, OTHER)
            await load(client)
            with pytest.raises(ModelRejected):
                await load(client, DENSE[:240])
            await answers(client)
            os.kill(client.statistics().worker_pid, signal.SIGKILL)
            with pytest.raises(WorkerLost):
                await answers(client)
            await answers(client)
    del client  # its shared memory stays mapped as long as the object exists
    await until(lambda: held() == before, "the descriptors and processes of the start")
