"""The motors stop although the agent was killed, or its hardware does not start."""

import os
import shlex
import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

HARDWARE = """
import pathlib, threading, time

class Rover:
    def __init__(self, name):
        self.hat = pathlib.Path(name)
        {open_lidar}

    def drive(self, speed):
        self.hat.write_text(str(speed))

    def stop(self):
        self.drive(0)
"""
FAILS = "raise OSError('the LiDAR refuses')"


def after_exit():
    """Return the arguments that the board's service gives Python."""
    unit = (ROOT / "deploy/systemd/flockmq-agent.service").read_text()
    command = unit.partition("\nExecStopPost=")[2].partition("\n")[0]
    return shlex.split(command.replace("$ARGUMENTS", "r1 1883"))[1:]


def run(folder, open_lidar, arguments):
    (folder / "real_hardware.py").write_text(HARDWARE.format(open_lidar=open_lidar))
    (folder / "r1").write_text("0.5")
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=os.environ | {"FLOCKMQ_PRETEND": ""},
        capture_output=True, text=True, check=False, timeout=DEADLINE_S,
    )  # fmt: skip


def test_agent_stops_what_a_failing_constructor_has_built(tmp_path):
    shutil.copy(ROOT / "deploy/swarm/agent.py", tmp_path)
    done = run(tmp_path, FAILS, ["agent.py", "r1", "0"])
    assert done.stderr.endswith("OSError: the LiDAR refuses\n")
    assert (tmp_path / "r1").read_text() == "0"


@pytest.mark.parametrize(
    ("open_lidar", "status"),
    [
        ("pass", 0),
        (FAILS, 1),
        ("while self.hat.read_text() != '0': time.sleep(0.01)", 0),
        ("threading.Thread(target=time.sleep, args=[3600]).start()", 0),
    ],
    ids=["opens", "fails", "opens after the stop", "leaves a thread"],
)
def test_service_stops_the_motors_whatever_the_sensor_does(tmp_path, open_lidar, status):
    (tmp_path / "rover_control.py").write_text("'A folder may have its own copy.'")
    done = run(tmp_path, open_lidar, after_exit())
    assert (done.returncode, (tmp_path / "r1").read_text()) == (status, "0")


def test_constructor_cannot_move_the_rover_after_the_agent_has_exited(tmp_path):
    done = run(tmp_path, "self.drive(1); print(self.hat.read_text())", after_exit())
    assert done.stdout.strip() != "1"
    assert (done.returncode, (tmp_path / "r1").read_text()) == (0, "0")


def test_constructor_that_fails_before_it_has_motors_shows_its_own_error(tmp_path):
    done = run(tmp_path, f"del self.hat; {FAILS}", after_exit())
    assert done.stderr == "check that the motors have stopped: OSError: the LiDAR refuses\n"
