"""`LocalSwarm` on virtual time."""

import asyncio
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import psutil
import pytest

from flockmq import ConfigError, FlockmqError
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.testing import LocalFleet, LocalSwarm, lockstep, run, until
from flockmq_agent.contract.errors import AgentError
from sim.devices.releases import COMMITS
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT

RESULT = "flock/v1/farm/inference/r1/drive"
POSE = "flock/v1/farm/sensor/r1/pose"


@pytest.fixture
def folder(tmp_path):
    create_swarm(tmp_path, "farm", 2)
    return tmp_path


@pytest.fixture
def team(tmp_path):
    return shutil.copytree(ROOT / "deploy/team", tmp_path / "team")


def drive(folder, seconds=1):
    async def story():
        async with LocalSwarm(folder, devices=1) as swarm:
            await swarm.publish_model(1)
            await asyncio.sleep(seconds)
            return await swarm.wait_for("r1", "flock/v1/+/sensor/r1/pose")

    return run(story())


def test_template_runs_through_a_kill_and_a_rollout_in_this_process(folder, capsys):
    async def story():
        children = psutil.Process().children()
        async with LocalSwarm(folder) as swarm:
            await swarm.publish_model(1)
            await swarm.wait_for("r1", POSE, lambda pose: pose["speed_mps"])
            assert set(psutil.Process().children()) <= set(children)
            await swarm.kill("r1")
            await swarm.publish_model(2)
            await swarm.restart("r1")
            await swarm.wait_for("r2", RESULT, lambda result: result["version"] == "2")
            await swarm.wait_for("r1", POSE, lambda pose: pose["speed_mps"])

    def state():
        return (
            Path.cwd(),
            tempfile.gettempdir(),
            threading.Lock,
            time.sleep,
            sorted(folder.iterdir()),
        )

    before = state()
    run(story())
    assert state() == before
    assert capsys.readouterr().out.count("r1 | this is r1 of site farm\n") == 2
    assert "hardware" not in sys.modules


@pytest.mark.long
def test_seed_repeats_a_team_through_a_split_and_a_kill(team):
    async def story():
        async with LocalSwarm(team, devices=2) as swarm:
            await swarm.publish_model(1)
            swarm.cut("r2")
            await asyncio.sleep(3)
            await swarm.heal()
            await swarm.restart("r1")
            await asyncio.sleep(3)
            assert all(body.driven_m > 1 for body in swarm.simulator.bodies.values())
            places = [body.place for body in swarm.simulator.bodies.values()]
            return places, swarm.device("r2").model_inputs().rows

    first, again, other = (run(story(), seed=seed) for seed in (5, 5, 6))
    assert first == again != other


SLOW_HARDWARE = """
import queue, threading
from time import perf_counter, sleep

STARTS = []

class Rover(Rover):
    def __init__(self, name):
        super().__init__(name)
        STARTS.append(name)
        self.port, self.ticks, self.began_s = threading.Lock(), queue.Queue(), perf_counter()
        threading.Thread(target=self.tick, daemon=True).start()

    def tick(self):
        while True:
            with self.port:
                sleep(0.125)
            self.ticks.put(None)
            try:
                queue.Queue().get(timeout=0.125)
            except:  # it also catches the end of the thread
                pass

    def pose(self):
        with self.port, open("rover.toml"):
            more = {"ticks": self.ticks.qsize(), "age_s": perf_counter() - self.began_s, "starts": len(STARTS)}
            return super().pose() | more
"""


def test_threads_locks_and_clocks_of_the_hardware_follow_virtual_time(folder):
    append(folder / "hardware.py", SLOW_HARDWARE)

    async def story():
        async with LocalSwarm(folder) as swarm:
            return await swarm.wait_for("r1", POSE, lambda pose: pose["age_s"] > 10)

    pose = run(story())
    assert pose["age_s"] < 10.7
    assert pose["ticks"] == pytest.approx(4 * pose["age_s"], abs=1)
    assert pose["starts"] == 1, "each rover has modules of its own"


@pytest.mark.slow
def test_rover_stops_when_its_sensor_hangs(folder, capsys):
    append(
        folder / "hardware.py",
        "Rover.visible_rocks = lambda _: time.sleep(9 * (time.monotonic() > 1003)) or {}",
    )
    assert drive(folder, 6)["speed_mps"] == 0
    assert "r1 | the rover stops because a sensor read is hanging" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("1 / 0", r"agent of r1 exited because of hardware\.py, line \d+: ZeroDivisionError"),
        ("Rover.pose = lambda _: 5", r"`pose` has returned 5"),
        ("raise SystemExit('no motors')", "no motors"),
    ],
)
@pytest.mark.slow_cases
def test_crash_fails_the_test_with_its_cause(folder, line, message):
    append(folder / "hardware.py", line)
    with pytest.raises(FlockmqError, match=message):
        drive(folder)


@pytest.mark.parametrize(
    ("file", "line", "message"),
    [
        ("hardware.py", "import socket; socket.create_connection(('127.0.0.1', 1))", r"connects to .*create_simulator"),
        ("hardware.py", "import datetime; began = datetime.datetime.now()", r"hardware\.py reads real time"),
        ("agent.py", "def now(): return datetime.now()", r"agent\.py reads real time"),
        ("rover_control.py", "", "its own rover_control.py.*delete it"),
        ("rover.toml", '[[sensor]]\nname = "front"\nsource = 0\ndetector = "detect"', "plays its video in real time"),
        ("shared_simulator.py", "while True: pass", r"needs a function `create_simulator\(seed\)`"),
        ("shared_simulator.py", "def create_simulator(): return 1", r"needs a function `create_simulator\(seed\)`"),
        ("shared_simulator.py", "def create_simulator(seed): pass", "that returns an object"),
        ("shared_simulator.py", "def create_simulator(seed): return 1", r"def __init__\(self, name, simulator=None\)"),
    ],
)  # fmt: skip
@pytest.mark.long_cases
def test_folder_that_needs_real_time_is_told_what_to_change(folder, file, line, message):
    (folder / file).touch()
    append(folder / file, line)
    with pytest.raises(ConfigError, match=message):
        drive(folder)


@pytest.mark.slow
def test_agent_with_its_own_client_is_told_what_to_change(folder):
    show = "git", "show", f"{COMMITS['0.16.0']}:deploy/swarm/agent.py"  # it uses `Control`
    (folder / "agent.py").write_bytes(subprocess.check_output(show, cwd=ROOT))
    with pytest.raises(ConfigError, match=r"agent of r1 cannot run on virtual time: .*`Agent`"):
        drive(folder)


@pytest.mark.slow
def test_thread_that_waits_on_real_time_is_named(folder, monkeypatch):
    monkeypatch.setattr(lockstep, "TURN_S_MAX", lockstep.TURN_S_MAX)  # the hardware lowers it
    monkeypatch.setattr(lockstep, "gate", gate := threading.Lock(), raising=False)
    append(folder / "hardware.py", WAITS_ON_REAL_TIME)
    with gate, pytest.raises(ConfigError, match=r"(?s)of real time.*hardware\.py"):
        drive(folder)


WAITS_ON_REAL_TIME = """
from flockmq.testing import lockstep

lockstep.TURN_S_MAX = 1
time.sleep(0)  # the next turn has the short limit, and there is no other thread yet
with lockstep.gate:
    raise SystemExit
"""


def test_simulator_is_not_offered_in_real_time(team):
    with pytest.raises(ConfigError, match=r"flockmq\.testing\.run"):
        LocalSwarm(team).simulator  # noqa: B018 - it raises


@pytest.mark.slow
def test_inputs_are_those_that_the_model_gets(team):
    edit(team / "agent.py", 'self.rover.drive(*result.outputs["command"])', "self.rover.stop()")

    async def story():
        async with LocalSwarm(team, devices=2) as swarm:
            device = swarm.device("r1")
            await asyncio.sleep(1)
            assert device.model_inputs().values["rovers"].shape == (15,), "no version runs yet"
            await swarm.publish_model(1)
            async with device.messages("local/flockmq/inputs") as messages:
                shown = (await anext(messages)).json()["inputs"]
            values, rows = device.model_inputs()
            assert rows["rovers"] == ("r2", None, None)
            assert list(values) == list(shown)
            for name, table in shown.items():
                assert list(values[name].shape) == table["shape"]
                assert values[name].reshape(len(table["rows"]), -1).tolist() == [
                    pytest.approx(row, abs=0.01) for row in table["rows"]
                ]

    run(story())


def test_device_says_why_it_has_no_inputs():
    async def story():
        async with LocalFleet() as fleet:
            plain = await fleet.add_device({"device": "plain"})
            with pytest.raises(ConfigError, match=r"add \[model\]"):
                plain.model_inputs()
            model = {"name": "air", "inputs": {"ppm": "sensor/hall/air/ppm"}}
            device = await fleet.add_device({"device": "hall", "model": model})
            with pytest.raises(AgentError, match="sensor/hall/air/ppm"):
                device.model_inputs()
            await device.publish("flock/v1/home/sensor/hall/air", {"ppm": 400})
            await until(lambda: device.readings)
            assert device.model_inputs().values["ppm"].tolist() == [400]

    run(story())
