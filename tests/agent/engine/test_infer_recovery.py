"""Workers that end, hang or cannot start, and are replaced."""

import asyncio
import os
import signal

import pytest

from flockmq_agent.core.interfaces.backend import LoadTimeoutError, NoRoom, RuntimeUnavailable
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_agent.engine.worker.process import WorkerProcess
from flockmq_agent.engine.worker.protocol import Verb
from flockmq_agent.engine.worker.settings import WorkerSettings
from tests.agent.engine import tiny_models
from tests.agent.engine.dense_client import DENSE, OTHER, X, answers, load
from tests.agent.engine.processes import on_every_fork, on_every_start, wait_for_end
from tests.support.waiting import DEADLINE_S, until

SETTINGS = WorkerSettings((Kind.TFLITE,), 1, 1024, 5, EdgeTpu())


async def test_killed_worker_is_replaced_with_the_same_model():
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        lost = []
        for turn in range(60):
            if turn in {20, 40}:
                os.kill(client.statistics().worker_pid, signal.SIGKILL)
            try:
                await answers(client)
            except WorkerLost as problem:
                lost.append(problem.reason)
        # Each kill costs the one inference that met it.
        assert len(lost) == 2
        assert all("SIGKILL" in reason for reason in lost)
        statistics = client.statistics()
        assert statistics.inferences == 58
        assert statistics.inferences_failed == 2
        assert (statistics.workers_lost, statistics.workers_started) == (2, 3)
        assert "SIGKILL" in statistics.last_loss
        assert statistics.models_loaded == 1


async def test_worker_killed_by_an_unnamed_signal_is_replaced():
    nameless = signal.SIGRTMIN + 6

    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        os.kill(client.statistics().worker_pid, nameless)
        with pytest.raises(WorkerLost, match=f"was killed by signal {nameless}"):
            await answers(client)
        await answers(client)


async def test_exception_in_the_supervision_is_logged_and_the_client_can_stop(monkeypatch, caplog):
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)

        def defective():
            raise ZeroDivisionError("a defect")

        monkeypatch.setattr(client, "_pause_s", defective)
        os.kill(client.statistics().worker_pid, signal.SIGKILL)
        with pytest.raises(WorkerLost):
            await answers(client)
        await asyncio.wait({client._supervision})
    assert client._memory.closed
    assert "supervision of an inference worker has failed" in caplog.text


@pytest.mark.slow
async def test_stuck_worker_is_replaced():
    async with (
        InferenceClient(InferenceLimits(invoke_timeout_s=0.2)) as client,
        asyncio.timeout(DEADLINE_S),
    ):
        await load(client)
        stuck = client.statistics().worker_pid
        os.kill(stuck, signal.SIGSTOP)
        with pytest.raises(WorkerLost, match="sent no reply within"):
            await client.infer(X)
        wait_for_end(stuck)
        # Not `answers`: on a busy machine an honest inference may meet that short limit too.
        client._limits = InferenceLimits()
        await answers(client)
        assert client.statistics().worker_pid != stuck


async def test_running_inference_does_not_count_as_failed():
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        worker, has_begun = client.statistics().worker_pid, asyncio.Event()
        os.kill(worker, signal.SIGSTOP)
        running = asyncio.create_task(client.infer_filled(lambda _: has_begun.set()))
        await has_begun.wait()
        failed = client.statistics().inferences_failed
        os.kill(worker, signal.SIGCONT)
        await running
        assert failed == 0


async def test_worker_stuck_on_a_new_model_is_replaced_with_the_previous_model():
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        os.kill(client.statistics().worker_pid, signal.SIGSTOP)
        client._limits = InferenceLimits(load_timeout_s=0.2)
        with pytest.raises(LoadTimeoutError, match="sent no reply"):
            await load(client, OTHER)
        client._limits = InferenceLimits()
        await answers(client)
        assert client.statistics().models_rejected == 0


async def test_model_is_not_rejected_if_the_worker_ends_itself_since_it_is_late():
    """Its own alarm is later than the device's time-out, but a busy device may notice that later still."""

    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        worker = client._worker
        os.kill(worker.pid, signal.SIGSTOP)
        loading = asyncio.create_task(load(client))
        await until(lambda: worker._reply is not None, "the model is sent")
        os.kill(worker.pid, signal.SIGALRM)
        os.kill(worker.pid, signal.SIGCONT)
        with pytest.raises(LoadTimeoutError, match="SIGALRM"):
            await loading


async def test_late_model_gets_more_time():
    async with FailoverClient(InferenceLimits(load_timeout_s=30)) as client:
        files = {Kind.TFLITE: ModelFile(DENSE, tiny_models.sha256(DENSE))}
        for late_tries, load_s in ((0, 30), (1, 120), (2, 480), (9, 480)):
            version = await client.prepare(files, late_tries=late_tries)
            assert version.client._settings.load_timeout_s == load_s


@pytest.mark.parametrize(
    ("load_s", "invoke_s"), [(0.005, 5), (1, 5), (10, 40), (30, 120), (120, 120)]
)
def test_slow_board_may_take_longer_for_an_inference(load_s, invoke_s):
    """A proven version is loaded again after a restart, when nobody knows any more how slow it is."""
    limits = InferenceLimits(load_timeout_s=120, invoke_timeout_s=5)
    assert limits.invoke_s(load_s) == invoke_s


async def test_model_is_not_rejected_if_memory_runs_out_while_it_loads():
    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        worker = client._worker
        os.kill(worker.pid, signal.SIGSTOP)
        loading = asyncio.create_task(load(client, OTHER))
        await until(lambda: worker._reply is not None, "the model is sent")
        os.kill(worker.pid, signal.SIGKILL)
        with pytest.raises(NoRoom, match="memory runs out"):
            await loading
        await answers(client)
        assert client.statistics().models_rejected == 0


async def test_worker_that_fails_to_start_is_reported_with_its_last_output(monkeypatch, tmp_path):
    # Its early output goes to the fork server's standard error.
    sight = """
from flockmq_agent.engine.worker import main as worker
def run(*_):
    raise RuntimeError('no such board')
worker.run = run
"""
    on_every_fork(monkeypatch, tmp_path, sight)

    match = r"exited with status 1 \(RuntimeError: no such board\)"
    with pytest.raises(WorkerLost, match=match):
        await InferenceClient().start()


@pytest.mark.slow
async def test_missing_runtime_is_reported_at_start(own_fork_server, monkeypatch, tmp_path):
    code = "import sys\nsys.modules.update(ai_edge_litert=None, tflite_runtime=None, onnxruntime=None)\n"
    on_every_start(monkeypatch, tmp_path, code)

    with pytest.raises(
        RuntimeUnavailable,
        match=r"no TFLite runtime works here.*ONNX Runtime does not work here",
    ):
        await InferenceClient().start()


async def test_failed_restarts_are_retried(monkeypatch, tmp_path):
    log = tmp_path / "starts"
    code = f"""
starts = os.open({str(log)!r}, os.O_APPEND | os.O_CREAT | os.O_WRONLY)
os.write(starts, b".")
os._exit(7) if os.fstat(starts).st_size in (2, 3) else os.close(starts)
"""
    on_every_fork(monkeypatch, tmp_path, code)

    limits = InferenceLimits(restart_backoff_s=0.001, recovery_wait_s=DEADLINE_S)
    async with InferenceClient(limits) as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        os.kill(client.statistics().worker_pid, signal.SIGKILL)
        with pytest.raises(WorkerLost):
            await answers(client)
        await answers(client)
        statistics = client.statistics()
        assert (statistics.workers_lost, statistics.workers_started) == (3, 2)
        assert statistics.last_loss == "exited with status 7"
    assert log.stat().st_size == 4


async def test_caller_waits_only_a_limited_time_for_a_worker(monkeypatch, tmp_path):
    dead = tmp_path / "dead"
    on_every_fork(monkeypatch, tmp_path, f"if os.path.exists({str(dead)!r}):\n    os._exit(7)\n")

    limits = InferenceLimits(restart_backoff_s=0.001, recovery_wait_s=0.3)
    async with InferenceClient(limits) as client, asyncio.timeout(DEADLINE_S):
        await load(client)
        dead.touch()
        os.kill(client.statistics().worker_pid, signal.SIGKILL)
        with pytest.raises(WorkerLost):
            await answers(client)
        await until(lambda: "status 7" in client.statistics().last_loss, "another loss")
        with pytest.raises(WorkerLost, match=r"was unavailable for 0\.3 s: exited with status 7"):
            await answers(client)


async def test_pauses_between_restarts_double_up_to_a_limit():
    client = InferenceClient(InferenceLimits(restart_backoff_s=1, restart_backoff_max_s=5))
    pauses = []
    for _ in range(6):
        client._record_loss("test")
        pauses.append(client._pause_s())
    assert pauses == [0, 1, 2, 4, 5, 5]


def test_repeated_loss_is_logged_once(caplog):
    client = InferenceClient()
    for reason in ("no Edge TPU", "no Edge TPU", "no Edge TPU", "was killed by SIGSEGV"):
        client._record_loss(reason)
    assert [record.getMessage()[-8:] for record in caplog.records] == ["Edge TPU", " SIGSEGV"]


async def test_worker_with_an_invalid_reply_is_replaced():
    with wire.nameless_file() as memory:
        fork_server = SharedForkServer.hold()
        worker = await WorkerProcess.start(
            fork_server, memory.fileno(), SETTINGS, InferenceLimits()
        )
        os.kill(worker.pid, signal.SIGSTOP)
        asking = asyncio.create_task(worker.request(Verb.INVOKE, DEADLINE_S))
        await asyncio.sleep(0)  # one turn, in which it asks
        worker._number = 41  # what the worker answers is then another request's
        os.kill(worker.pid, signal.SIGCONT)
        with pytest.raises(WorkerLost, match="1 instead of 41"):
            await asking
        with pytest.raises(WorkerLost, match="1 instead of 41"):
            await worker.request(Verb.INVOKE, DEADLINE_S)
        assert "1 instead of 41" in await worker.wait_lost()
        await fork_server.release()


@pytest.mark.slow
async def test_each_request_has_its_own_timeout():
    """One watchdog serves all requests, so later ones may have longer or shorter timeouts."""

    with wire.nameless_file() as memory:
        fork_server = SharedForkServer.hold()
        for first_s, second_s in ((2.0, 2.2), (DEADLINE_S, 0.2)):
            worker = await WorkerProcess.start(
                fork_server, memory.fileno(), SETTINGS, InferenceLimits()
            )
            assert (await worker.request(Verb.INVOKE, first_s)).verb is Verb.FAILED
            os.kill(worker.pid, signal.SIGSTOP)
            with pytest.raises(WorkerLost, match=rf"sent no reply within {second_s:g} s"):
                await worker.request(Verb.INVOKE, second_s)
            await worker.close()
        await fork_server.release()
