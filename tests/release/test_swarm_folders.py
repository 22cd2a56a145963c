"""Unchanged swarm folders of the last release work with today's device and `rover_control`."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys

import numpy as np
import onnx.parser
import pytest

from bench.common.archives import unpack
from flockmq import Device
from flockmq.testing import LocalSwarm
from sim.devices.releases import COMMITS
from tests.agent.fleet.stop_signal.robots import order
from tests.cli.apps.swarm.live import RunningAgent, own_swarm, rover_without_model
from tests.features.cameras.scripted import DETECTOR, RED, film, yard
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.releases import LAST

pytestmark = pytest.mark.slow

PILOT = """<ir_version: 8, opset_import: ["": 13]>
pilot (float[1, 120, 160, 3] image) => (float[1, 2] command)
<float[1, 2] weights = {0.01, 0.01}, float[1, 2] offsets = {-0.5, 0.3}> {
    light = ReduceMean<keepdims = 0>(image)
    change = Mul(light, weights)
    command = Add(change, offsets)
}"""
BY_PILOT = "steering -0.5, throttle 0.3"


def git(*arguments):
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip("needs the history of the repository")
    return done.stdout


def folder_of_release(parent, name="swarm"):
    unpack(git("archive", COMMITS[LAST], f"deploy/{name}"), parent)
    return parent / "deploy" / name


def run_its_test(folder):
    command = [sys.executable, "-m", "pytest"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False).stdout


@pytest.fixture
def car(tmp_path):
    """The folder that "Steer by the camera" of the release leads to, without its videos and pilot."""
    folder = folder_of_release(tmp_path)
    page = git("show", f"{COMMITS[LAST]}:docs/guide/steer.md").decode()
    hardware, agent, test = re.findall(r"(?s)```python\n(.*?)```", page)
    (settings,) = re.findall(r"(?s)```toml\n(.*?)```", page)
    for file in *folder.glob("drive-*"), folder / "cases.toml":
        file.unlink()
    for name, text in {
        "stick.txt": "",
        "hardware.py": hardware,
        "test_swarm.py": test,
        "agent.py": agent,
        "drive-1.toml": "mean = 0\ndeviation = 255\n",  # as the page's train.py scales its images
        "rover.toml": (folder / "rover.toml").read_text().partition("[floor]")[0] + settings,
    }.items():
        (folder / name).write_text(text)
    return folder


def test_rover_passes_its_test_of_driving_and_slowing_down(tmp_path):
    assert "1 passed" in run_its_test(folder_of_release(tmp_path))


@pytest.mark.timeout(600)
def test_team_passes_its_test_of_sharing_out_a_job(tmp_path):
    assert "1 passed" in run_its_test(folder_of_release(tmp_path, "team"))


async def test_rovers_with_cameras_drive_and_slow_down_for_a_person(tmp_path):
    folder = folder_of_release(tmp_path)
    page = git("show", f"{COMMITS[LAST]}:docs/guide/camera.md").decode()
    inputs, camera, _ = re.findall(r"(?s)```toml\n(.*?)```", page)
    edit(folder / "rover.toml", 'inputs.rock_m = "floor/map/nearest.rock.distance_m"', inputs)
    append(folder / "rover.toml", camera)
    shutil.copy(DETECTOR, folder / "detect-1.tflite")
    (folder / "labels.txt").write_text("person\ncar\n")
    film(folder / "r1.mp4", [yard()] * 5, codec="mp4v")
    film(folder / "r2.mp4", [yard((2, 1, RED))] * 5, codec="mp4v")
    async with LocalSwarm(folder, devices=2) as swarm:
        await swarm.publish_model("1")
        poses = "flock/v1/swarm/sensor/{}/pose"
        await swarm.wait_for("r2", poses.format("r2"), lambda pose: 0 < pose["speed_mps"] < 0.2)
        await swarm.wait_for("r1", poses.format("r1"), lambda pose: pose["speed_mps"] > 0.2)


@pytest.mark.timeout(300)
def test_car_drives_by_pilot_and_by_hand_and_passes_its_test(car):
    noise = np.random.default_rng(1).integers(40, 210, (10, 30, 40, 3), np.uint8)
    for number in range(1, 6):
        film(car / f"r{number}.mp4", list(noise.repeat(8, 1).repeat(8, 2)), 10, codec="mp4v")
    (car / "drive-1.onnx").write_bytes(onnx.parser.parse_model(PILOT).SerializeToString())
    with own_swarm(car, "--devices", 1) as swarm:
        swarm.read(BY_PILOT)
        (car / "stick.new").write_text("0.1 0.2")
        (car / "stick.new").replace(car / "stick.txt")
        swarm.read("steering 0.1, throttle 0.2")
        (car / "stick.txt").write_text("")
        swarm.read(BY_PILOT)
    assert "1 passed" in run_its_test(car)


class CarsAgent(RunningAgent):
    async def give(self, command):
        result = json.dumps({"outputs": {"command": [command]}})
        await self._device.node.publish("flock/v1/home/inference/r1/drive", result.encode())


@pytest.mark.parametrize("restart", ["agent", "device"])
async def test_car_waits_for_a_hanging_joystick_after_a_restart(car, restart):
    def let_joystick_hang():
        os.mkfifo(car / "pipe")
        (car / "stick.txt").unlink()
        (car / "stick.txt").hardlink_to(car / "pipe")

    settings = rover_without_model(car.parent)
    settings |= {"state": str(car / "state"), "broker": {"port": free_ports(1)}}
    if restart == "agent":
        let_joystick_hang()
    async with contextlib.AsyncExitStack() as devices:
        device = await devices.enter_async_context(Device(settings))
        await order(device, "null")  # a go
        async with CarsAgent(car, device) as agent:
            if restart == "device":
                await agent.drive_until([0.9, 0.9], "steering 0.9")
                await devices.aclose()
                await agent.read("waiting for the device")
                let_joystick_hang()
                agent._device = await devices.enter_async_context(Device(settings))
                await order(agent._device, "null")
            await agent.drive_until([-0.5, 0.3], "a sensor read is hanging")
            assert BY_PILOT not in agent.output
            (car / "stick.txt").unlink()
            (car / "stick.txt").touch()
            (car / "pipe").write_text("")
            await agent.drive_until([-0.5, 0.3], BY_PILOT)
