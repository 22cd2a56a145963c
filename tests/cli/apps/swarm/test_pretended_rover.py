"""The pretended rover of deploy/swarm, on a clock that the test sets."""

import math
import runpy
import tempfile
import time

import pytest

from tests.support.paths import ROOT

Rover = runpy.run_path(str(ROOT / "deploy/swarm/hardware.py"))["Rover"]


@pytest.fixture
def drive(tmp_path, monkeypatch):
    """A function that drives a rover at 0.25 m/s, and yields after each tenth of a second."""
    clock = [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def drive(rover, seconds):
        for _ in range(10 * seconds):
            rover.drive(0.25)
            clock[0] += 0.1
            rover.pose()
            rover.visible_rocks()
            yield

    return drive


def place_of(rover):
    return rover.pose()["x_m"], rover.pose()["y_m"]


def test_rover_says_that_it_is_simulated(drive, capsys):
    Rover("r1")
    assert "simulates" in capsys.readouterr().out


def test_rover_seldom_writes_and_stays_near_its_place_after_a_kill(drive, tmp_path):
    rover, contents = Rover("r1"), set()
    start = place_of(rover)
    for _ in drive(rover, 62):
        contents |= {file.read_text() for file in tmp_path.iterdir()}
        assert math.dist(place_of(Rover("r1")), place_of(rover)) < 1.1
    assert math.dist(start, place_of(rover)) > 10
    assert len(contents) <= 15


def test_rover_keeps_its_exact_place_after_a_stop_and_writes_nothing_while_it_stands(
    drive, tmp_path
):
    rover = Rover("r1")
    list(drive(rover, 2))
    rover.stop()
    assert place_of(Rover("r1")) == place_of(rover)
    (tmp_path / "pretended-rover-r1").unlink()
    rover.drive(0)
    rover.pose()
    assert not list(tmp_path.iterdir())


def test_rover_drives_although_it_cannot_save(drive, tmp_path):
    (tmp_path / "pretended-rover-r1").mkdir()
    rover = Rover("r1")
    start = place_of(rover)
    list(drive(rover, 10))
    assert math.dist(start, place_of(rover)) > 2
