"""`flockmq swarm run`, and how it reads a folder."""

import asyncio
import errno
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import psutil
import pytest

from flockmq.cli.apps.demo.ports import TLS_PORT_OFFSET
from flockmq.cli.apps.swarm.agents import AgentProcess
from flockmq.cli.apps.swarm.edits import EditWatcher
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.testing import until
from tests.cli.apps.swarm.live import is_alive, own_swarm
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import assert_one_line, output_of, poll_until, run_cli
from tests.support.releases import COMMITS, LAST, unpack

slow = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    create_swarm(tmp_path / "my orchard", "orchard", 1)
    return tmp_path / "my orchard"


def test_rovers_are_those_of_compose(folder):
    edit(folder / "docker-compose.yml", "r1", "apple")
    assert SwarmFolder(folder).rovers() == ("apple",)
    assert SwarmFolder(folder).rovers(2) == ("apple", "r1")
    (folder / "docker-compose.yml").unlink()
    assert len(SwarmFolder(folder).rovers()) == 5


@pytest.mark.slow_cases
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("file", "text", "reason"),
    [
        ("agent.py", None, "has no agent.py; .*flockmq swarm new"),
        ("rover.toml", "site = swarm", "rover.toml is not TOML: .*line 1"),
        ("rover.toml", "[histroy]", "my orchard/rover.toml: .*histroy"),
        ("docker-compose.yml", "services: [", "docker-compose.yml cannot be read"),
        pytest.param(
            "hardware.py", "\ndef", "hardware.py is not valid Python in line 2", marks=slow
        ),
        pytest.param("hardware.py", "import numpi", "import numpi; .*pip install -r", marks=slow),
        pytest.param("rover.toml", "users.file = 'staff'", "my orchard/staff", marks=slow),
        pytest.param("drive-1.tflite", "text", "drive-1.tflite", marks=slow),
        pytest.param("cases.toml", "[[case", "cases.toml", marks=slow),
    ],
)
def test_broken_folder_gets_one_sentence(folder, file, text, reason):
    (folder / file).unlink()
    if text:
        (folder / file).write_text(text)
    result = run_cli("swarm", "run", folder, "--port", free_ports(10, beside=TLS_PORT_OFFSET))
    assert_one_line(result, reason)
    assert "Traceback" not in result.out


def test_taken_port_gets_one_sentence(folder):
    with socket.create_server(("127.0.0.1", free_ports(1))) as taken:
        port = taken.getsockname()[1]
        assert_one_line(run_cli("swarm", "run", folder, "--port", port), f"port {port} .*--port")


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("name", "factory", "devices", "agents"),
    [
        ("motors/left.py", "other:make", False, True),
        ("motors/left.py", "hardware:make", True, True),
        ("rover.toml", "", True, False),
        ("plan.png", "", True, False),
        ("drive-3.onnx", "", False, False),
    ],
)
async def test_edit_concerns_the_processes_that_read_the_file(
    folder, name, factory, devices, agents
):
    (folder / "plan.png").touch()
    watcher = EditWatcher(folder, {"sensor": [{"factory": factory}], "file": f"{folder}/plan.png"})
    for file in (
        name,
        "agent.log",
        "test_swarm.py",
        ".#agent.py",
        "env/pyvenv.cfg",
        "env/lib/a.py",
    ):
        (folder / file).parent.mkdir(exist_ok=True)
        (folder / file).write_text("new")
    assert await watcher.next_edit() == ([folder / name], devices, agents)


@pytest.mark.virtual_time
@pytest.mark.parametrize("data", [".", "data"])
async def test_data_set_hides_no_edit(folder, monkeypatch, data):
    monkeypatch.setattr("flockmq.cli.apps.swarm.edits.FOLDERS_PER_POLL", 3)
    for number in range(20):
        (folder / data / f"run_{number}").mkdir(parents=True)
    known, new = folder / "wheels/left/motor.py", folder / "zoom/a/b/lens.py"
    known.parent.mkdir(parents=True)
    known.touch()
    watcher = EditWatcher(folder, {})
    for file in (known, new):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("GAIN = 2")
        assert (await asyncio.wait_for(watcher.next_edit(), 60)).files == [file]
    shutil.rmtree(folder / "zoom")
    assert (await watcher.next_edit()).files == [new]


CAREFUL_AGENT = """
import os, time
try:
    open("driving", "w")
    time.sleep(3600)
finally:
    print("stopping")
    while not os.path.exists("go on"):
        time.sleep(0.01)
    time.sleep(0.2)
    open("stopped", "w")
"""


@slow
async def test_closed_terminal_does_not_cut_the_agents_stop_short(tmp_path, monkeypatch):
    def show(*_):
        stopping.cancel()  # as SIGHUP does
        (tmp_path / "go on").touch()
        raise OSError(errno.EIO, "the terminal is closed")

    monkeypatch.setattr("flockmq.cli.apps.swarm.agents.STOP_S", 60)
    (tmp_path / "agent.py").write_text(CAREFUL_AGENT)
    agent = AgentProcess(tmp_path / "agent.py", "r1", 1, tmp_path, show)
    await until((tmp_path / "driving").exists)
    stopping = asyncio.create_task(agent.stop())
    await asyncio.wait([stopping])
    assert (tmp_path / "stopped").exists()
    assert stopping.cancelled()


@slow
async def test_agent_that_is_stopped_while_python_starts_prints_nothing(tmp_path, monkeypatch):
    lines = []
    (tmp_path / "sitecustomize.py").write_text("import os\nos.kill(os.getpid(), 2)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    (tmp_path / "agent.py").write_text("print('driving')")
    agent = AgentProcess(
        tmp_path / "agent.py", "r1", 1, tmp_path, lambda _, line: lines.append(line)
    )
    assert ((await agent.wait()).status, lines) == (0, [])


@pytest.mark.long
@slow
def test_each_model_is_published_and_reported_under_its_own_name(folder):
    append(folder / "rover.toml", '[share]\nmodels = ["other"]')
    (folder / "model.tflite").touch()
    with own_swarm(folder) as swarm:
        swarm.read(
            "model.tflite is left out",
            "has no other-1.tflite",
            "runs version 1 of drive",
            "--wait-for",
        )
        shutil.copy(ROOT / "tests/data/models/dense.tflite", folder / "other-7.tflite")
        output = swarm.read("runs version 7 of other")
        assert "of drive" not in output
        assert "left out" not in output


@pytest.mark.long
@slow
def test_version_that_the_swarm_has_published_is_offered_only_after_it_has_changed(folder):
    model = (folder / "drive-1.tflite").read_bytes()
    for file in folder.glob("drive-*"):
        file.unlink()
    with own_swarm(folder) as swarm:
        swarm.read("has no drive-1", "flockmq swarm stop")
        (folder / "drive-1.tflite").write_bytes(model)
        output = swarm.read("runs version 1 of drive")
        append(folder / "rover.toml", "# restarts the devices")
        output += swarm.read("Restarting the devices and agents")
        output += swarm.read("runs version 1 of drive")
        (folder / "drive-1.toml").write_text("seed = 2")
        output += swarm.read("Changed: drive-1.toml")
        assert "To publish" not in output
        swarm.read("To publish version 1 of drive", "drive-1 --host")


@slow
async def test_agent_that_fails_is_quoted(tmp_path):
    lines = []
    (tmp_path / "agent.py").write_text("import os\nos.write(1, b'\\xff' * 200_000 + b'\\n')\n1 / 0")
    agent = AgentProcess(
        tmp_path / "agent.py", "r1", 1, tmp_path, lambda _, line: lines.append(line)
    )
    ending = await agent.wait()
    assert ending.sentence.endswith("r1 exited with status 1: ZeroDivisionError: division by zero")
    assert "".join(lines).count("\ufffd") == 200_000
    assert "runpy" not in "".join(lines)


@pytest.mark.long
@slow
def test_swarm_follows_edits_and_survives_broken_ones(folder):
    with own_swarm(folder, "--devices", 2) as swarm:
        output = swarm.read("r2 | this is r2 of site orchard", "--wait-for", "flockmq swarm stop")
        assert f"r2 | MQTT at port {swarm.port + 1}, dashboard at http://127.0.0.1:" in output
        (line,) = (line for line in output.splitlines() if "--wait-for" in line)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        subprocess.run(["sh", "-c", line], env=os.environ | {"PATH": path}, check=True)
        swarm.read("r2 | device: runs version 2 of drive")
        (stop,) = (line for line in output.splitlines() if "flockmq swarm stop" in line)
        for line in stop, stop.replace(" stop ", " go "):
            subprocess.run(["sh", "-c", line], env=os.environ | {"PATH": path}, check=True)
        output_of("pub", "-p", swarm.port, "local/flockmq/count/apples/add", 7)

        append(folder / "hardware.py", "print('new motors'")
        swarm.read("hardware.py is not valid Python")
        append(folder / "hardware.py", ")")
        assert "devices" not in swarm.read("r1 | new motors", "r2 | new motors")

        append(folder / "rover.toml", "[histroy]")
        swarm.read("histroy")
        edit(folder / "rover.toml", "[histroy]", "[sensor]\nfactory = 'hardware:missing'")
        assert "No module" not in swarm.read("cannot start")
        edit(folder / "rover.toml", "[sensor]\nfactory = 'hardware:missing'", "")
        swarm.read("r1 | device: runs version 2 of drive", "r1 | this is r1")
        count = output_of("sub", "-p", swarm.port, "-C", 1, "local/flockmq/count/apples")
        assert count.split()[-1] == "7"

        edit(folder / "rover.toml", '"orchard"', '"grove"')
        swarm.read("r2 | this is r2 of site grove", "r2 | device: runs version 1 of drive")


@pytest.mark.long
@slow
def test_model_without_a_file_is_published_once_that_is_saved(folder):
    with own_swarm(folder) as swarm:
        swarm.read("--wait-for")
        edit(folder / "rover.toml", '"drive"', '"dose"')
        swarm.read("has no dose-1.tflite")
        (folder / "drive-1.tflite").rename(folder / "dose-1.tflite")
        swarm.read("r1 | device: runs version 1 of dose")


@slow
def test_folder_of_the_last_release_runs_and_obeys_the_pages_button(tmp_path):
    command = ["git", "archive", COMMITS[LAST], "deploy/swarm"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs the history of the repository")
    unpack(archive.stdout, tmp_path)
    with own_swarm(tmp_path / "deploy/swarm", "--devices", 1) as swarm:
        page = re.search(r"http://\S+", swarm.read("r1 | this is r1"))[0]
        urllib.request.urlopen(f"{page}/page/drill", b'{"drill": "kill", "subject": "r1"}').close()
        swarm.read("An operator kills r1", "r1 | waiting for the device", "r1 | this is r1")
        assert "speed" in output_of("sub", "-p", swarm.port, "-C", 1, "flock/v1/swarm/inference/#")


STUBBORN_AGENT = """
import subprocess, time
subprocess.Popen(["sleep", "3600"])
try:
    print("driving")
    time.sleep(3600)
finally:
    print("stopped")
    time.sleep(3600)
"""


@pytest.mark.long
@slow
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGKILL, -9)])
def test_no_process_outlives_the_command(folder, number, status):
    (folder / "agent.py").write_text(STUBBORN_AGENT)
    (folder / "rover.toml").write_text("")
    with own_swarm(folder) as swarm:
        swarm.read("r1 | driving")
        children = psutil.Process(swarm.process.pid).children(recursive=True)
        assert len(children) >= 3
        assert {child.environ()["FLOCKMQ_PRETEND"] for child in children} == {"1"}
        swarm.process.send_signal(number)
        if number == signal.SIGINT:
            swarm.read("r1 | stopped")
        assert swarm.process.wait() == status
        assert swarm.process.stderr.read() == ""
    poll_until(lambda: list(filter(is_alive, children)), lambda alive: not alive)
