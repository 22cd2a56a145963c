"""The agent of deploy/swarm, at a device with any name and site, and with slow or failing hardware."""

import asyncio
import contextlib
import json
import os
import pty
import re
import runpy
import shutil
import signal
import subprocess
import sys
import termios
import time

import pytest

from flockmq.testing import LocalFleet
from rover_control import STOP_TOPIC
from sim.devices.releases import COMMITS, LAST
from tests.cli.apps.swarm.live import RunningAgent, rover_without_model
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import flockmq, run_cli, running, started
from tests.support.waiting import DEADLINE_S

slow = pytest.mark.slow


@slow
def test_agent_asks_for_name_and_site_and_prints_refusals(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    port = free_ports(1)
    (tmp_path / "device.toml").write_text(
        f"device = 'scout'\nsite = 'farm'\n[broker]\nport = {port}"
    )
    command = [sys.executable, "-uB", ROOT / "deploy/swarm/agent.py", "other", str(port)]
    with running("run", cwd=tmp_path), started(command) as agent:
        assert "this is scout of site farm\n" in agent.stdout
        topic = "flock/v1/farm/sensor/scout/pose"
        assert "x_m" in flockmq("sub", "-p", port, "-C", 1, topic).out
        run_cli("pub", "-p", port, "local/flockmq/count/samples/add", "many")
        assert any(line.startswith("refused:") and "many" in line for line in agent.stdout)


def test_importing_the_agent_does_not_start_it():
    command = [sys.executable, "-B", "-c", "from agent import step"]
    subprocess.run(command, cwd=ROOT / "deploy/swarm", check=True, timeout=DEADLINE_S)


HARDWARE = """
import os, time

def call(method, argument=""):
    '''Note the start and end of a call. It waits while there is a file hold-METHOD, and fails with fail-METHOD.'''
    os.write(2, f"{method}({argument}) begins\\n".encode())
    if os.path.exists(f"hold-{method}"):
        os.write(2, f"{method} is held\\n".encode())
    while os.path.exists(f"hold-{method}"):
        time.sleep(0.01)
    os.write(2, f"{method}({argument}) ends\\n".encode())
    if os.path.exists(f"fail-{method}"):
        raise TimeoutError(f"{method} is unplugged")

class Rover:
    def __init__(self, name): call("start")
    def drive(self, speed): call("drive", speed)
    def stop(self): call("stop")
    def pose(self): return call("pose") or {"x_m": 0, "y_m": 0}
    def visible_rocks(self): return call("visible_rocks") or {}
"""
SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP]
DEFAULT_SIGNALS = "env", "--default-signal"
"""Starts an agent that inherits no ignored signal from the test."""


@pytest.fixture
def folder(tmp_path):
    """The template with a rover on a stand, and an agent that does not stop for lack of results."""
    folder = shutil.copytree(ROOT / "deploy/swarm", tmp_path / "swarm")
    (folder / "hardware.py").write_text(HARDWARE)
    edit(folder / "agent.py", "RESULT_S = 1.5", "RESULT_S = 3600")
    return folder


@pytest.fixture
async def fleet(tmp_path):
    async with LocalFleet() as fleet:
        await fleet.add_device(rover_without_model(tmp_path))
        yield fleet


@contextlib.asynccontextmanager
async def driving(folder, fleet, launcher=DEFAULT_SIGNALS, **options):
    async with RunningAgent(folder, fleet.device("r1"), launcher=launcher, **options) as agent:
        await agent.drive_until(1, "drive(1) ends")
        yield agent


def restore_timeout(folder):
    edit(folder / "agent.py", "RESULT_S = 3600", "RESULT_S = 1.5")


def set_constant(folder, assignment):
    append(folder / "hardware.py", f"import rover_control\nrover_control.{assignment}")


async def hold(agent, folder, method):
    (folder / f"hold-{method}").touch()
    await agent.drive_until(1, f"{method} is held")


def commands_of(agent):
    """Return the motors' commands, after checking that each has ended before the next."""
    calls = re.findall(r"((?:drive|stop)\(.*\)) (begins|ends)", agent.output)
    commands = [command for command, _ in calls[::2]]
    assert calls == [(command, edge) for command in commands for edge in ("begins", "ends")]
    return commands


async def until_agent_is(state, device, agent):
    """Give results meanwhile, as a model does that reads other inputs."""
    async with asyncio.timeout(DEADLINE_S):
        while device.world.snapshot().agents(time.monotonic_ns()).get(("r1", "driver")) != state:
            await agent.give(1)
            await asyncio.sleep(0.1)


@slow
async def test_only_the_newest_result_follows_a_slow_command(folder, fleet):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "pose")
        await hold(agent, folder, "drive")
        for speed in range(2, 10):
            await agent.give(speed)
        await fleet.device("r1").node.publish("local/flockmq/refused", b"{}")
        await agent.read("refused:")
        (folder / "hold-drive").unlink()
        await agent.read("drive(9) ends")
        assert commands_of(agent)[-2:] == ["drive(1)", "drive(9)"]


@slow
async def test_rover_stops_without_results_says_why_and_drives_on(folder, fleet):
    restore_timeout(folder)
    async with driving(folder, fleet) as agent:
        await agent.read("stop() ends")
        await agent.read("the rover stops because inference results are no longer arriving")
        await agent.drive_until(2, "drive(2) ends")


@slow
async def test_rover_stops_without_its_device(folder, fleet):
    async with driving(folder, fleet) as agent:
        await fleet.kill("r1")
        await agent.read("stop() ends")
        await agent.read("waiting for the device")
        assert commands_of(agent)[-1] == "stop()"


@slow
@pytest.mark.parametrize("sensor", ["pose", "visible_rocks"])
async def test_hanging_read_stops_rover_and_heartbeats_although_results_come(folder, fleet, sensor):
    restore_timeout(folder)
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, sensor)
        await agent.drive_until(1, "the rover stops because a sensor read is hanging")
        commands = commands_of(agent)
        await until_agent_is("lost", fleet.device("r1"), agent)
        assert commands[-1] == "stop()" and commands_of(agent) == commands

        (folder / f"hold-{sensor}").unlink()
        await agent.drive_until(2, "drive(2) ends")
        await until_agent_is("up", fleet.device("r1"), agent)


@slow
async def test_slow_sensor_does_not_delay_the_pose(folder, fleet):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "visible_rocks")
        for _ in range(2):
            await agent.read("pose() ends")


@slow
async def test_device_stops_the_rover_at_once_and_also_after_a_restart_of_the_agent(folder, fleet):
    async def give_reasons(reasons):
        await fleet.device("r1").node.publish(STOP_TOPIC, reasons, retained=True)

    async with driving(folder, fleet) as agent:
        await give_reasons(b'{"model": "it is dark"}')
        await agent.read("the rover stops because it is dark")
        assert commands_of(agent)[-1] == "stop()"
    async with RunningAgent(folder, fleet.device("r1")) as agent:
        for _ in range(2):
            await agent.drive_until(2, "pose() ends")
        assert set(commands_of(agent)) == {"stop()"}
        await give_reasons(b"{}")
        await agent.drive_until(3, "drive(3) ends")


@slow
@pytest.mark.parametrize("keeps_its_copy", [False, True])
async def test_agent_of_the_last_release_drives_with_its_own_copy_or_else_the_supplied_one(
    folder, fleet, keeps_its_copy
):
    for name, path in ("agent.py", "deploy/swarm"), ("rover_control.py", "agent"):
        command = ["git", "show", f"{COMMITS[LAST]}:{path}/{name}"]
        (folder / name).write_bytes(subprocess.check_output(command, cwd=ROOT))
    if not keeps_its_copy:
        (folder / "rover_control.py").unlink()
    append(folder / "hardware.py", "import rover_control\nprint(rover_control.__file__)")
    async with driving(folder, fleet) as agent:
        await agent.read("results are no longer arriving")
        assert (f"{folder}/rover_control.py" in agent.output) == keeps_its_copy


@slow
async def test_hanging_command_ends_the_heartbeats_and_is_not_interrupted(folder, fleet):
    restore_timeout(folder)
    set_constant(folder, "END_S = 0.1")
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "drive")
        await until_agent_is("lost", fleet.device("r1"), agent)
        agent.process.send_signal(signal.SIGINT)
        assert await agent.status() == 1
        last_words = agent.output.partition("drive is held")[2]
        assert "a motor command is hanging" in last_words and "stop()" not in last_words


@slow
@pytest.mark.parametrize("number", SIGNALS)
async def test_signal_stops_the_rover_quietly_while_a_read_hangs(folder, fleet, number):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "visible_rocks")
        agent.process.send_signal(number)
        assert await agent.status() == 0
        assert commands_of(agent)[-1] == "stop()"
        assert "Traceback" not in agent.output


@slow
async def test_signals_wait_for_the_running_command_and_drop_the_next(folder, fleet):
    set_constant(folder, "END_S = 3600")
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "drive")
        await agent.give(2)
        for number in SIGNALS:
            agent.process.send_signal(number)
        for _ in range(2):  # by then, the signals have been handled
            await agent.read("pose() ends")
        (folder / "hold-stop").touch()
        (folder / "hold-drive").unlink()
        await agent.read("stop is held")
        agent.process.send_signal(signal.SIGINT)
        (folder / "hold-stop").unlink()
        assert await agent.status() == 0
        assert commands_of(agent)[-2:] == ["drive(1)", "stop()"]
        assert "Traceback" not in agent.output


@slow
async def test_agent_outlives_its_terminal_with_nohup(folder, fleet):
    async with driving(folder, fleet, launcher=["nohup"]) as agent:
        agent.process.send_signal(signal.SIGHUP)
        for speed in (2, 3):
            await agent.drive_until(speed, f"drive({speed}) ends")


@slow
async def test_ctrl_c_ends_hardware_that_does_not_start(folder, fleet):
    (folder / "hold-start").touch()
    async with RunningAgent(folder, fleet.device("r1"), launcher=DEFAULT_SIGNALS) as agent:
        await agent.read("start is held")
        agent.process.send_signal(signal.SIGINT)
        assert await agent.status() == 0
        assert "Traceback" not in agent.output


@slow
@pytest.mark.parametrize("cause", ["SIGHUP", "silence"])
async def test_rover_stops_although_its_terminal_is_closed(folder, fleet, cause):
    if cause == "silence":
        restore_timeout(folder)
    terminal, stdout = pty.openpty()
    async with driving(folder, fleet, stdout=stdout) as agent:
        os.close(stdout)
        os.close(terminal)
        if cause == "SIGHUP":
            agent.process.send_signal(signal.SIGHUP)
        await agent.status()
        assert commands_of(agent)[-1] == "stop()"


@slow
async def test_rover_stops_although_its_output_is_blocked(folder, fleet):
    restore_timeout(folder)
    terminal, stdout = pty.openpty()
    async with driving(folder, fleet, stdout=stdout) as agent:
        termios.tcflow(stdout, termios.TCOOFF)  # as with Ctrl-S
        await fleet.device("r1").node.publish("local/flockmq/refused", b"{}")
        await agent.drive_until(1, "stop() ends")
    os.close(stdout)
    os.close(terminal)


@slow
@pytest.mark.parametrize("method", ["drive", "pose", "visible_rocks"])
async def test_error_of_the_hardware_stops_the_rover_and_ends_the_agent(folder, fleet, method):
    async with driving(folder, fleet) as agent:
        (folder / f"fail-{method}").touch()
        await agent.give(2)
        assert await agent.status() == 1
        assert commands_of(agent)[-1] == "stop()"
        assert agent.output.endswith(f"TimeoutError: {method} is unplugged\n")


DRIVERS_THREAD = """
import threading
threading.Thread(target=time.sleep, args=[3600]).start()
"""


@slow
@pytest.mark.parametrize("cause", ["signal", "error"])
async def test_agent_ends_although_a_driver_has_left_a_thread_running(folder, fleet, cause):
    append(folder / "hardware.py", DRIVERS_THREAD)
    async with driving(folder, fleet) as agent:
        if cause == "signal":
            agent.process.send_signal(signal.SIGINT)
        else:
            (folder / "fail-pose").touch()
        await agent.status()
        assert commands_of(agent)[-1] == "stop()"
        assert ("pose is unplugged" in agent.output) == (cause == "error")


@slow
async def test_failed_stop_is_shown(folder, fleet):
    async with driving(folder, fleet) as agent:
        (folder / "fail-stop").touch()
        agent.process.terminate()
        assert await agent.status() == 1
        assert "stop is unplugged" in agent.output


NUMPY_HARDWARE = """
import numpy as np
Rover.pose = lambda _: {"x_m": np.float32(0.5), "y_m": np.int64(2), "wheels": np.ones(2, "float32")}
Rover.visible_rocks = lambda _: {np.int64(7): np.array([9, 1], "float32"), "b": (np.float16(3), np.array(4))}
"""


class UnacknowledgingClient:
    """A client whose device has a full disk, and so acknowledges nothing."""

    def __init__(self):
        self.sent = []

    async def publish(self, topic, payload=None, qos=0):
        assert qos == 0, "this would wait for the disk"
        self.sent.append((topic, payload and json.loads(payload)))


async def test_step_takes_numpys_types_and_waits_for_no_disk(folder, monkeypatch):
    append(folder / "hardware.py", NUMPY_HARDWARE)
    monkeypatch.syspath_prepend(folder)
    agent = runpy.run_path(str(folder / "agent.py"))
    del sys.modules["hardware"]
    mqtt = UnacknowledgingClient()
    control = agent["Control"](agent["Rover"]("r1"), 3600)
    await agent["step"](mqtt, control, "readings")
    await agent["report_rocks"](mqtt, control)
    sent = dict(mqtt.sent)
    assert sent["readings/pose"] == {"x_m": 0.5, "y_m": 2, "wheels": [1, 1]}
    rocks = [sent[f"local/flockmq/obstacle/{name}/report"] for name in "7b"]
    assert [(rock["x_m"], rock["y_m"]) for rock in rocks] == [(9, 1), (3, 4)]
    assert [value["id"] for topic, value in mqtt.sent if "sightings" in topic] == ["7", "b"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("pretend", "real_file", "last_line"),
    [
        ("", "class Rover: pass", "real_hardware"),
        ("0", "class Rover: pass", "real_hardware"),
        ("", None, "hardware"),
        ("1", "import no_such_driver", "hardware"),
        ("", "import no_such_driver", "ModuleNotFoundError: No module named 'no_such_driver'"),
        ("", "raise OSError('no pins')", "OSError: no pins"),
        ("", "", "ImportError: cannot import name 'Rover' from 'real_hardware'"),
    ],
)
def test_board_uses_the_real_file_and_never_falls_back(folder, pretend, real_file, last_line):
    if real_file is not None:
        (folder / "real_hardware.py").write_text(real_file)
    command = [sys.executable, "-B", "-c", "import agent; print(agent.Rover.__module__)"]
    env = os.environ | {"FLOCKMQ_PRETEND": pretend}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert (done.stdout + done.stderr).splitlines()[-1].startswith(last_line)
