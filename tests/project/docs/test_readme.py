"""The README's robot works as printed, and its other commands are those that other tests run.

test_demo_doc.py runs the commands that watch the demo.
"""

import json
import re
import shutil

import pytest

from tests.project.docs.pages import blocks, commands, invite, running_on, section, wait_for
from tests.support.networks import two_machines
from tests.support.paths import ROOT
from tests.support.program import poll_until

ROBOT = "Your own robot"
HALL_MODEL = ROOT / "agent/flockmq_agent/apps/hall/devices/speed-1/speed.tflite"


def lines(heading):
    return [line for block in blocks("README.md", heading) for line in block.lines]


def test_every_command_belongs_to_a_tested_section():
    compose, pi = lines("A fleet in Docker Compose"), lines("A Raspberry Pi with a Coral")
    assert set(compose) <= set(commands("docs/docker.md"))
    assert all(line in (ROOT / "docs/raspberry-pi.md").read_text() for line in pi)
    tested = {*compose, *pi, *lines("Watch it with mosquitto_sub"), *lines(ROBOT)}
    others = [line.split()[:2] for line in commands("README.md") if line not in tested]
    assert others == [["make", "demo"], ["make", "test"]]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
def test_robot_slows_down_for_a_person_whom_the_camera_sees(tmp_path):
    _install, config, start, publish = blocks("README.md", ROBOT)
    init, run = start.lines
    (invitation,) = re.findall("`(flockmq fleet invite .*?)`", section("README.md", ROBOT))
    (pose,) = re.findall(r"flock/v1/\S+", config.text)
    repeated = "--repeat 100000 --repeat-delay 0.1"
    odometry = f"""flockmq pub {pose} '{{"x_m": 0, "y_m": 0, "heading_rad": 0}}' {repeated}"""
    view = [[-9, -9], [9, -9], [9, 9], [-9, 9]]
    empty, occupied = (
        f"flockmq pub local/flockmq/scan/a '{json.dumps({'objects': objects, 'covers': view})}' {repeated}"
        for objects in ([], [{"kind": "person", "x": 1, "y": 0}])
    )
    speed = "flockmq sub robots/robot-1/speed -C 1 --payload-only"
    with two_machines(tmp_path) as (robot, camera):
        (robot.folder / "device.toml").write_text(config.text)
        shutil.copy(HALL_MODEL, robot.folder)
        robot.shell(init)
        with running_on(robot, run), running_on(robot, odometry):
            for line in publish.lines:
                robot.shell(line)
            assert robot.shell(speed) == "0.0\n"
            invite(robot, invitation, camera)
            with running_on(camera, run):
                with running_on(camera, empty):
                    poll_until(lambda: float(robot.shell(speed)), lambda mps: mps > 1)
                with running_on(camera, occupied):
                    poll_until(lambda: float(robot.shell(speed)), lambda mps: mps < 0.2)
            poll_until(lambda: robot.shell("flockmq status"), lambda text: "is assumed at" in text)
            assert float(robot.shell(speed)) < 0.2
            robot.shell("flockmq pub local/flockmq/release now")
            wait_for(robot, speed, "0.2\n")
