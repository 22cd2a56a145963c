"""Follows docs/guide/camera.md on this machine. tests/release/ takes the same folder to Compose and to a board."""

import itertools
import shlex
import shutil
import subprocess
import sys
import time
import tomllib

import pytest

from flockmq.features.cameras import sensor
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.testing import LocalSwarm
from tests.cli.apps.swarm.live import own_swarm
from tests.features.cameras.scripted import Scripted, endless, yard
from tests.project.docs.guide.camera_folder import PAGE, add_camera
from tests.project.docs.pages import blocks, commands, edit
from tests.support.paths import DATA
from tests.support.program import flockmq, output_of, poll_until, report
from tests.support.waiting import until

pytestmark = pytest.mark.slow

CATCH_UP_S = 240
"""The page promises about a minute."""


@pytest.fixture
def my_swarm(tmp_path):
    output_of("swarm", "new", "my-swarm", cwd=tmp_path)
    add_camera(tmp_path / "my-swarm")
    return tmp_path / "my-swarm"


def pose(rover):
    return f"flock/v1/swarm/sensor/{rover}/pose"


def drives(pose):
    return pose["speed_mps"] > 0


def stands(pose):
    return pose["speed_mps"] == 0


def test_page_shows_the_config_file_that_its_edits_produce(my_swarm):
    (block,) = blocks(PAGE, "Check the config file")
    config = tomllib.loads((my_swarm / "rover.toml").read_text())
    assert tomllib.loads(block.text) == {table: config[table] for table in ("model", "sensor")}


@pytest.mark.long
def test_folders_own_test_passes(my_swarm):
    command = [sys.executable, "-m", "pytest", my_swarm.name]
    done = subprocess.run(command, cwd=my_swarm.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.long
def test_printed_lines_roll_a_detector_out_and_back(my_swarm):
    def publish(version):
        (line,) = (line for line in printed.splitlines() if " detect-2 --host" in line)
        return flockmq(*shlex.split(line.replace(" detect-2 ", f" detect-{version} "))[1:])

    (run,) = commands(PAGE, "Run it")
    with own_swarm(my_swarm, *run.removeprefix("flockmq swarm run my-swarm").split()) as swarm:
        printed = swarm.read("r2 | device: runs version 1 of detect", "drive-2 --host")
        assert "Warning" not in printed
        for suffix in (".tflite", "_edgetpu.tflite"):
            shutil.copy(my_swarm / f"detect-1{suffix}", my_swarm / f"detect-2{suffix}")
        shutil.copy(DATA / "models/dense.tflite", my_swarm / "detect-3.tflite")
        printed += swarm.read("detect-3 --host")

        assert "detect-2_edgetpu.tflite, labels.txt" in publish(2).out
        swarm.read(*(f"{rover} | device: runs version 2 of detect" for rover in ("r1", "r2")))
        assert publish(3).code
        assert publish(1).code == 0
        output = swarm.read(*(f"{r} | device: runs version 1 of detect" for r in ("r1", "r2")))
        assert "runs version 3" not in output
        poll_until(lambda: report(swarm.port)["problems"], lambda problems: not problems)


@pytest.mark.long
@pytest.mark.timeout(2 * CATCH_UP_S)
async def test_rover_slows_for_a_person_whom_only_its_neighbour_sees(my_swarm):
    edit(my_swarm / "rover.toml", "nearest.distance_m", "nearest.person.distance_m")  # not a rock
    async with LocalSwarm(my_swarm, devices=2) as swarm:
        await swarm.publish_model("1")
        await swarm.wait_for("r2", pose("r2"), lambda pose: 0 < pose["speed_mps"] < 0.2)
        await swarm.wait_for("r1", pose("r1"), lambda pose: pose["speed_mps"] > 0.25)
        await swarm.wait_for(
            "r1", pose("r1"), lambda pose: 0 < pose["speed_mps"] < 0.2, timeout=CATCH_UP_S
        )


class LiveCamera:
    """A camera that shows an empty yard with some noise, until it gets a `fault`."""

    FRAME_S = 0.1

    def __init__(self):
        self.fault = None
        self._noise = itertools.cycle(range(16))
        self._picture = yard()

    def open(self, *_, **__):
        if self.fault == "unplugged":
            raise SourceLost("it is unplugged")
        return Scripted(endless(self._look)).open()

    def _look(self):
        time.sleep(self.FRAME_S)
        if self.fault == "unplugged":
            return SourceLost("it is unplugged")
        if self.fault != "frozen":
            self._picture = yard() + next(self._noise)
        return self._picture // 64 if self.fault == "dark" else self._picture


async def until_problem(swarm, rover, text):
    def has_it():
        problems = swarm.device(rover).report()["problems"]
        return any(text in f"{each['what']} {each['why']}" for each in problems)

    await until(has_it, f"a problem with {text!r}")


@pytest.mark.long
async def test_blind_rover_stands_beside_one_that_sees_and_drives_again(my_swarm, monkeypatch):
    cameras = {"r1.mp4": LiveCamera(), "r2.mp4": LiveCamera()}

    def open_source(source, *_, **__):
        return cameras[source.shown.rpartition("/")[2]].open()

    monkeypatch.setattr(sensor, "opener_for", lambda _: open_source)
    edit(my_swarm / "rover.toml", 'pictures = "fleet"', "")
    async with LocalSwarm(my_swarm, devices=2) as swarm:
        await swarm.publish_model("1")
        for fault in ("unplugged", "frozen", "dark"):
            await swarm.wait_for("r1", pose("r1"), drives)
            cameras["r1.mp4"].fault = fault
            await until_problem(swarm, "r1", fault)
            await swarm.wait_for("r1", pose("r1"), stands)
            await swarm.wait_for("r2", pose("r2"), drives)
            cameras["r1.mp4"].fault = None
        await swarm.wait_for("r1", pose("r1"), drives)


@pytest.mark.long
def test_rover_stands_until_it_has_a_detector(my_swarm):
    def said():
        return " ".join(output_of("status", "-p", swarm.port).split())

    detector = (my_swarm / "detect-1.tflite").rename(my_swarm.parent / "detect-1.tflite")
    with own_swarm(my_swarm, "--devices", 1) as swarm:
        swarm.read("has no detect-1.tflite", "runs version 1 of drive")
        status = poll_until(said, lambda status: "front has no detector" in status)
        assert "no version of detect is published" in status
        assert "cable" not in status
        assert not report(swarm.port)["forecast"]
        detector.rename(my_swarm / detector.name)
        poll_until(lambda: report(swarm.port)["forecast"], bool)


@pytest.mark.long
async def test_camera_without_measures_is_a_problem(my_swarm):
    edit(my_swarm / "rover.toml", "height_m = 0.3\ntilt_deg = 0\n", "")
    async with LocalSwarm(my_swarm, devices=1) as swarm:
        await swarm.publish_model("1")
        await until_problem(swarm, "r1", "the model does not get what the camera front sees")
