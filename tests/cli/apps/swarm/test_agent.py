"""Both kinds of agent with slow or failing hardware: that of deploy/swarm, and that of 0.16.0, with `Control`."""

import asyncio
import contextlib
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import termios
import time

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.fleet.stop_signal.part import StopSignalPart
from sim.devices.releases import COMMITS
from tests.agent.fleet.stop_signal.robots import STOP, order
from tests.cli.apps.swarm.live import RunningAgent, rover_without_model
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import flockmq, poll_until, run_cli, running, started
from tests.support.waiting import DEADLINE_S

slow = pytest.mark.slow


@pytest.mark.long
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
    command = [sys.executable, "-B", "-c", "from agent import Driver"]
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
REFUSAL = b'{"topic": "a", "reason": "b", "remedy": "c"}'
DEFAULT_SIGNALS = "env", "--default-signal"
"""Starts an agent that inherits no ignored signal from the test."""


with_control = pytest.mark.parametrize("kind", ["Control"])


@pytest.fixture(params=["Agent", "Control"])
def kind(request):
    return request.param


def file_of_release(path):
    """Return a file of the last release whose template uses `Control`."""
    return subprocess.check_output(["git", "show", f"{COMMITS['0.16.0']}:{path}"], cwd=ROOT)


@pytest.fixture
def folder(tmp_path, kind):
    """The template with a rover on a stand, and an agent that does not stop for lack of results."""
    folder = shutil.copytree(ROOT / "deploy/swarm", tmp_path / "swarm")
    (folder / "hardware.py").write_text(HARDWARE)
    if kind == "Control":
        (folder / "agent.py").write_bytes(file_of_release("deploy/swarm/agent.py"))
        edit(folder / "agent.py", "RESULT_S = 1.5", "RESULT_S = 3600")
    else:
        edit(folder / "agent.py", "    step_s =", "    timeout_s = 3600\n    step_s =")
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
        # A joystick drives before the first read has ended, but the model would not.
        await until(lambda: "visible_rocks() ends" in agent.output, "a read", timeout=DEADLINE_S)
        yield agent


def restore_timeout(folder):
    edit(folder / "agent.py", " = 3600", " = 1.5")


def set_constant(folder, assignment):
    append(folder / "hardware.py", f"import rover_control\nrover_control.supervisor.{assignment}")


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


@pytest.mark.long
@slow
async def test_only_the_newest_result_follows_a_slow_command(folder, fleet):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "drive")
        for speed in range(2, 10):
            await agent.give(speed)
        await fleet.device("r1").node.publish("local/flockmq/refused", REFUSAL)
        await agent.read("refused:")
        await agent.read("pose() ends")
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


STICK = """
def stick(_):
    call("stick")
    return json.loads(open("stick.json").read())

import json
Rover.stick = stick
"""
STEER = """
async def steer(control):
    control.steer(await control.read(control.rover.stick))

async def report_rocks"""


def move_stick(folder, value):
    (folder / "stick.new").write_text(value)
    (folder / "stick.new").replace(folder / "stick.json")


@pytest.fixture
def joystick(folder, kind):
    move_stick(folder, "1")
    append(folder / "hardware.py", STICK)
    if kind == "Control":
        edit(folder / "agent.py", "async def report_rocks", STEER)
        edit(folder / "agent.py", "repeat(step,", "repeat(steer, control), repeat(step,")


@pytest.mark.long_cases
@slow
async def test_joystick_overrules_the_model_until_it_hands_over(folder, fleet, joystick):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "visible_rocks")
        await hold(agent, folder, "pose")
        move_stick(folder, "2")
        await agent.drive_until(9, "drive(2) ends")
        assert "drive(9)" not in commands_of(agent)
        move_stick(folder, "null")
        await agent.drive_until(9, "drive(9) ends")


@pytest.mark.long_cases
@slow
async def test_model_waits_for_a_joystick_that_hangs_from_the_start(folder, fleet, joystick):
    restore_timeout(folder)
    move_stick(folder, "null")
    (folder / "hold-stick").touch()
    async with RunningAgent(folder, fleet.device("r1")) as agent:
        await agent.drive_until(1, "a sensor read is hanging")
        assert set(commands_of(agent)) == {"stop()"}
        (folder / "hold-stick").unlink()
        await agent.drive_until(1, "drive(1) ends")


@slow
async def test_operator_stops_the_joystick_too_and_gets_an_answer(folder, fleet, joystick):
    device = fleet.device("r1")
    async with driving(folder, fleet) as agent:
        await until(
            lambda: "joystick is steering" in str(device.report()["stop_reasons"]), "the report"
        )
        await order(device, STOP)
        await until(
            lambda: device._parts.require(StopSignalPart)._motors_have_stopped, "the answer"
        )
        await agent.read("the rover stops because an operator")
        assert commands_of(agent)[-1] == "stop()"


@pytest.mark.long
@slow
async def test_joystick_does_not_move_a_rover_whose_device_is_frozen(folder, fleet, joystick):
    async with driving(folder, fleet) as agent:
        # The device runs in this event loop, which the wait blocks.
        poll_until(lambda: agent.output, lambda text: "no longer repeats the stop signal" in text)
        assert commands_of(agent)[-1] == "stop()"
        await agent.read("no longer repeats the stop signal")
        await agent.read("drive(1) ends")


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


@pytest.mark.long_cases
@slow
async def test_slow_sensor_does_not_delay_the_pose(folder, fleet):
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "visible_rocks")
        for _ in range(2):
            await agent.read("pose() ends")


@slow
async def test_device_stops_the_rover_at_once_and_also_after_a_restart_of_the_agent(folder, fleet):
    def give_reason(reason):
        fleet.device("r1")._parts.emit(StopEvent("model", reason))

    async with driving(folder, fleet) as agent:
        give_reason("it is dark")
        await agent.read("the rover stops because it is dark")
        assert commands_of(agent)[-1] == "stop()"
    async with RunningAgent(folder, fleet.device("r1")) as agent:
        for _ in range(2):
            await agent.drive_until(2, "pose() ends")
        assert set(commands_of(agent)) == {"stop()"}
        give_reason("")
        await agent.drive_until(3, "drive(3) ends")


@slow
@with_control
@pytest.mark.parametrize("keeps_its_copy", [False, True])
async def test_agent_with_control_drives_with_its_own_copy_or_else_the_supplied_one(
    folder, fleet, keeps_its_copy
):
    restore_timeout(folder)
    if keeps_its_copy:
        (folder / "rover_control.py").write_bytes(file_of_release("agent/rover_control.py"))
    append(folder / "hardware.py", "import rover_control\nprint(rover_control.__file__)")
    async with driving(folder, fleet) as agent:
        await agent.read("results are no longer arriving")
        assert (f"{folder}/rover_control.py" in agent.output) == keeps_its_copy


DRIVE = 'control.drive(json.loads(message.payload)["outputs"]["speed"][0][0])'
GRIPPERS = {
    "awaited after": f"{DRIVE}; await control.read(control.rover.collect)",
    "awaited before": f"await control.read(control.rover.collect); {DRIVE}",
    "blocking": f"{DRIVE}; control.rover.collect()",
}


@pytest.mark.long_cases
@slow
@pytest.mark.parametrize(
    ("kind", "gripper"), [("Agent", ""), *(("Control", way) for way in GRIPPERS)]
)
async def test_agent_skips_the_results_that_arrive_while_it_waits(folder, fleet, kind, gripper):
    if kind == "Agent":
        edit(folder / "agent.py", '["speed"])', '["speed"]); self.rover.collect()')
    else:
        edit(folder / "agent.py", DRIVE, GRIPPERS[gripper])
    append(folder / "hardware.py", 'Rover.collect = lambda _: call("collect")')
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "collect")
        for speed in range(2, 30):
            await agent.give(speed)
        if gripper != "blocking":  # by then, the agent has received the results
            for _ in range(2):
                await agent.read("pose() ends")
        (folder / "hold-collect").unlink()
        await agent.drive_until(29, "drive(29) ends")
        assert not {f"drive({speed})" for speed in range(3, 20)} & set(commands_of(agent))


@pytest.mark.long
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


ANNOUNCE_EXIT = """
from rover_control.motors import Motors
wake = Motors.wake
Motors.wake = lambda motors: call("exit") or wake(motors)
"""


@pytest.mark.long
@slow
async def test_signals_wait_for_the_running_command_and_drop_the_next(folder, fleet):
    set_constant(folder, "END_S = 3600")
    append(folder / "hardware.py", ANNOUNCE_EXIT)
    async with driving(folder, fleet) as agent:
        await hold(agent, folder, "drive")
        await agent.give(2)
        for number in SIGNALS:
            agent.process.send_signal(number)
        await agent.read("exit() ends")
        (folder / "hold-stop").touch()
        (folder / "hold-drive").unlink()
        await agent.read("stop is held")
        agent.process.send_signal(signal.SIGINT)
        (folder / "hold-stop").unlink()
        assert await agent.status() == 0
        assert commands_of(agent)[-2:] == ["drive(1)", "stop()"]
        assert "Traceback" not in agent.output


@pytest.mark.long_cases
@slow
async def test_agent_outlives_its_terminal_with_nohup(folder, fleet):
    async with driving(folder, fleet, launcher=["nohup"]) as agent:
        agent.process.send_signal(signal.SIGHUP)
        for speed in (2, 3):
            await agent.drive_until(speed, f"drive({speed}) ends")


@pytest.mark.long_cases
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
async def test_rover_stops_although_its_output_is_blocked(folder, fleet, kind):
    restore_timeout(folder)
    terminal, stdout = pty.openpty()
    async with driving(folder, fleet, stdout=stdout) as agent:
        termios.tcflow(stdout, termios.TCOOFF)  # as with Ctrl-S
        await fleet.device("r1").node.publish("local/flockmq/refused", REFUSAL)
        if kind == "Control":  # the refusal blocks its event loop, so even new results do not count
            await agent.drive_until(1, "stop() ends")
        else:
            await agent.read("stop() ends")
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


@pytest.mark.long_cases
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


@pytest.mark.long_cases
@slow
async def test_failed_stop_is_shown(folder, fleet):
    async with driving(folder, fleet) as agent:
        (folder / "fail-stop").touch()
        agent.process.terminate()
        assert await agent.status() == 1
        assert "stop is unplugged" in agent.output


NAMED_HARDWARE = """
class Rover:
    def __init__(self, name): raise SystemExit(__name__)
"""


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("pretend", "real_file", "last_line"),
    [
        ("", NAMED_HARDWARE, "real_hardware"),
        ("0", NAMED_HARDWARE, "real_hardware"),
        ("", None, "hardware"),
        ("1", "import no_such_driver", "hardware"),
        ("", "import no_such_driver", "ModuleNotFoundError: No module named 'no_such_driver'"),
        ("", "raise OSError('no pins')", "OSError: no pins"),
        ("", "", ("ImportError: cannot import name 'Rover'", "real_hardware.py needs a class")),
    ],
)
def test_board_uses_the_real_file_and_never_falls_back(folder, pretend, real_file, last_line):
    (folder / "hardware.py").write_text(NAMED_HARDWARE)
    if real_file is not None:
        (folder / "real_hardware.py").write_text(real_file)
    command = [sys.executable, "-B", "agent.py"]
    env = os.environ | {"FLOCKMQ_PRETEND": pretend}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert (done.stdout + done.stderr).splitlines()[-1].startswith(last_line)
