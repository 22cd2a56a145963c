"""The fork server that `flockmq run` forks from the device itself, before it imports most modules."""

import os
import subprocess
import sys

import pytest

from flockmq_agent.engine.worker.fork_server import bootstrap
from tests.support.waiting import DEADLINE_S

DEVICE = """
import asyncio, os, signal, sys
from pathlib import Path
from flockmq_agent.engine.worker.fork_server.bootstrap import start_early_fork_server

start_early_fork_server(Path(sys.argv[1]))

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.worker import protocol
from flockmq_agent.engine.worker.settings import WorkerSettings
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_agent.engine.worker.process import WorkerProcess
from tests.agent.engine.processes import children

SETTINGS = WorkerSettings((Kind.TFLITE,), 1, 1024, 5, EdgeTpu())

def command(pid):
    return Path(f"/proc/{pid}/cmdline").read_bytes()

async def device():
    fork_server = SharedForkServer.hold()
    with protocol.nameless_file() as memory:
        start = lambda: WorkerProcess.start(fork_server, memory.fileno(), SETTINGS, InferenceLimits())
        for _ in range(2):
            worker = await start()
            (pid,) = children()
            print(worker.runtime, "forked" if command(pid) == command("self") else "new program")
            await worker.close()
            os.kill(pid, signal.SIGKILL)
            try:
                await start()
            except WorkerLost as lost:
                print(lost)
    await fork_server.release()

asyncio.run(device())
"""


@pytest.mark.long
def test_first_fork_server_is_forked_and_later_ones_are_programs(tmp_path):
    config = tmp_path / "device.toml"
    config.write_text('[model]\nname = "occupancy"\n')
    done = subprocess.run(
        [sys.executable, "-c", DEVICE, config],
        env=os.environ | {"OPENBLAS_NUM_THREADS": "1"},
        capture_output=True, text=True, timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    lost = "was not started: its fork server was killed by SIGKILL"
    assert done.stdout.splitlines() == [
        *("ai_edge_litert forked", lost),
        *("ai_edge_litert new program", lost),
    ], done.stderr


@pytest.mark.parametrize(
    "config", ["", "# [model]", 'device = "x" # has no model', '[share]\nmodels = ["objects"]']
)
def test_devices_without_a_model_fork_none(tmp_path, monkeypatch, config):
    monkeypatch.setattr("os.fork", lambda: pytest.fail("it has forked"))
    (tmp_path / "device.toml").write_text(config)
    bootstrap.start_early_fork_server(tmp_path / "device.toml")
    bootstrap.start_early_fork_server(tmp_path / "missing.toml")  # which is explained later
    assert bootstrap.take_early_fork_server() is None


def test_pipe_is_left_for_the_device_to_read(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with subprocess.Popen(["sh", "-c", "echo '[model]' > pipe"], cwd=tmp_path) as writer:
        bootstrap.start_early_fork_server(tmp_path / "pipe")
        assert (tmp_path / "pipe").read_text() == "[model]\n"
    assert writer.returncode == 0
