"""The robot of docs/features/first-robot.md is built as printed, and then gets the model of commands.md."""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

from flockmq_broker.topics.contract import TABLE
from sim.loop.robot_file import FILE
from tests.project.docs.pages import (
    append,
    blocks,
    commands,
    edit,
    running_on,
    save_files,
    section,
    topic_heading,
    topic_page,
    wait_for,
)
from tests.support.networks import two_machines
from tests.support.program import poll_until

PAGE = "docs/features/first-robot.md"
RUN_ROBOT, RUN_DRIVE, GO = commands(PAGE, "1. Start the robot")
RUN_CAMERA, RUN_DETECTOR = commands(PAGE, "2. Start the camera")
SEEN_LIVE = ("heartbeat", "status", "link", "obstacle", "tracks", "model-status", "inference")
"""The topics whose examples in the manual are compared with those of these devices."""
SLOWS_FOR_ANYBODY = f"""
    <ir_version: 8, opset_import: ["": 17]>
    speed (float[1, 20] near) => (float[1, 1] speed)
    <float[20, 1] weights = {{0, 0, 0, 0, -0.6{", 0" * 15}}}, float[1] bias = {{1.5}}>
    {{ speed = Gemm(near, weights, bias) }}
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(400),
    pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2"),
    pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients"),
]


@pytest.fixture
def machine(tmp_path):
    """A machine with the page's files, on which the camera's device runs."""
    with two_machines(tmp_path) as (first, _):
        save_files(PAGE, first)
        without_lidar = re.sub(r"\[floor.observers.lidar\](.*\n){3}", "", FILE.read_text())
        (first.folder / "robot.toml").write_text(without_lidar)
        with running_on(first, RUN_CAMERA):
            yield first


def wait_for_drive(drive, is_right):
    """Wait until the drive prints a further line whose place and speed are right."""
    before = len(drive())
    poll_until(
        lambda: re.findall(r"at +(\S+) m, speed (\S+) m/s", drive()[before:]),
        lambda lines: any(is_right(float(x_m), float(mps)) for x_m, mps in lines),
    )


def test_robot_slows_down_crawls_and_waits_for_its_release(machine):
    status, release = commands(PAGE, "3. Break the camera")
    with running_on(machine, RUN_ROBOT), running_on(machine, RUN_DRIVE) as drive:
        wait_for_drive(drive, lambda _, mps: mps == 0)
        machine.shell(GO)
        with running_on(machine, RUN_DETECTOR):
            wait_for_drive(drive, lambda x_m, mps: 9 < x_m < 11 and 0.4 < mps < 0.7)
            wait_for_drive(drive, lambda x_m, mps: x_m > 15 and mps == 1.5)
        wait_for(machine, status, "command robots/r1/speed: 0.2, the fallback")

        edit(machine.folder / "detector.py", '"y": 2.0', '"y": 0.0')
        with running_on(machine, RUN_DETECTOR):
            wait_for_drive(drive, lambda x_m, mps: abs(x_m - 10) < 1.3 and mps < 0.1)
        wait_for(machine, status, "a person is assumed to be still at (10.0, 0.0)")
        wait_for_drive(drive, lambda _, mps: mps < 0.1)
        machine.shell(release)
        wait_for_drive(drive, lambda _, mps: mps == 0.2)


def test_model_takes_the_place_of_the_curve(machine):
    onnx = pytest.importorskip("onnx", reason="the model is built with onnx")
    onnx.save(onnx.parser.parse_model(SLOWS_FOR_ANYBODY), machine.folder / "speed.onnx")
    where, file = (
        ("docs/features/commands.md", "A model that drives a robot"),
        machine.folder / "robot.toml",
    )
    low, high, old_reach, new_reach = re.findall(r"`(\w+ = [^`]+)`", section(*where))
    file.write_text(re.sub("input = .*\ncurve = .*", f"{low}\n{high}", file.read_text()))
    edit(file, old_reach, new_reach)
    append(file, f"{blocks(*where)[0].text}unsigned = true\n")
    with ExitStack() as terminals:
        *_, drive = (
            terminals.enter_context(running_on(machine, line))
            for line in (RUN_ROBOT, RUN_DETECTOR, RUN_DRIVE)
        )
        wait_for_drive(drive, lambda _, mps: mps == 0)
        machine.shell(
            "flockmq model pack speed.onnx --name speed --version 1 --task brake -o speed-1"
        )
        machine.shell("flockmq model publish speed-1 -p 1884 --wait-for 1")
        machine.shell(GO)
        wait_for_drive(drive, lambda x_m, mps: 6 < x_m < 14 and mps == 0.9)
        wait_for_drive(drive, lambda _, mps: mps == 1.5)
        compare_with_the_topics_page(machine)


def compare_with_the_topics_page(machine):
    for row in (row for row in TABLE if row.name in SEEN_LIVE):
        topic = re.sub(r"{\w+}", "+", row.pattern.replace("{sensor}", "detector"))
        sent = json.loads(machine.shell(f"mosquitto_sub -t '{topic}' -C 1"))
        (example,) = blocks(topic_page(row), topic_heading(row))
        assert json.loads(example.text).keys() == sent.keys(), row.name
