"""docs/tutorial.md is followed from step 2 on, and docs/debugging.md is tried on the tutorial's devices.

Only installations and downloads are left out. A film and a generated model stand in for the camera and its detector.
"""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

from flockmq_broker.topics.contract import TABLE
from tests.project.docs.pages import blocks, commands, invite, running_on, topic_heading, wait_for
from tests.support.networks import two_machines
from tests.support.program import poll_until

PAGE = "docs/tutorial.md"
SEEN_LIVE = ("heartbeat", "status", "link", "obstacle", "tracks", "model-status", "inference")
"""The topics whose examples in topics.md come from the tutorial's devices."""

pytest.importorskip("onnx", reason="the tutorial writes its model with onnx")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(400),
    pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2"),
    pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients"),
]


def step(heading):
    """Return the shell commands of a step."""
    return [line for each in blocks(PAGE, heading) if each.language == "sh" for line in each.lines]


def printed(heading):
    """Return the last output that a step shows."""
    return [each.text for each in blocks(PAGE, heading) if each.language == "text"][-1]


def save_files(machine):
    """Save each block under the name in its first line."""
    for block in blocks(PAGE):
        if name := re.match(r"# (\w+\.\w+)\n", block.text):
            (machine.folder / name[1]).write_text(block.text)


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def replace_the_curve(path):
    without = re.sub(r"(?m)^(input|curve) = .*\n", "", path.read_text())
    path.write_text(f"{without}\n{blocks(PAGE, '4. Train a model')[0].text}")


def wait_for_speed(drive, is_right):
    """Wait until the drive prints a further line whose speed is right."""
    before = len(drive())
    poll_until(
        lambda: re.findall(r"speed (\S+) m/s", drive()[before:]),
        lambda speeds: any(is_right(float(each)) for each in speeds),
    )


def test_robot_slows_down_on_one_machine_and_then_on_two(tmp_path):
    with two_machines(tmp_path) as (first, second):
        save_files(first)
        on_one_machine(first)
        on_two_machines(first, second)


def on_one_machine(machine):
    run_camera, run_detector = step("2. Start the camera")
    run_robot, run_drive, show_world, set_hall = step("3. Start the robot")
    show_status, release, train, pack_wrong = step("6. Break things")
    with ExitStack() as terminals:
        terminals.enter_context(running_on(machine, run_camera))
        driving = terminals.enter_context(ExitStack())

        def restart_drive(old, new):
            """Put the robot in a known place, on which the effect of a failure depends."""
            driving.close()
            edit(machine.folder / "drive.py", old, new)
            return driving.enter_context(running_on(machine, run_drive))

        with running_on(machine, run_detector):
            with running_on(machine, run_robot):
                drive = driving.enter_context(running_on(machine, run_drive))
                wait_for_speed(drive, lambda mps: 0.3 < mps < 1.4)
                wait_for(machine, show_world, "camera/detector")
                assert "30 by 13 m, 1 solid" in machine.shell(set_hall)
            replace_the_curve(machine.folder / "robot.toml")
            robot_log = terminals.enter_context(running_on(machine, run_robot))
            wait_for_speed(drive, lambda mps: mps == 0)
            for line in step("5. Publish the model"):
                machine.shell(line)
            wait_for_speed(drive, lambda mps: 0.3 < mps < 0.7)
            wait_for_speed(drive, lambda mps: mps == 1.5)
            assert "model speed version 1 runs" in robot_log()
            compare_with_the_topics_page(machine)
            follow_the_debugging_page(machine)
            drive = restart_drive('"x_m": x_m', '"x_m": -2.0')
            wait_for_speed(drive, lambda mps: mps == 1.5)
        wait_for(
            machine,
            show_status,
            printed("6. Break things").splitlines()[1].partition("the ground")[0],
        )
        wait_for_speed(drive, lambda mps: mps == 0.2)

        edit(machine.folder / "detector.py", '"y": 2.0', '"y": 0.0')
        with running_on(machine, run_detector):
            wait_for_speed(drive, lambda mps: mps == 1.5)
            drive = restart_drive('"x_m": -2.0', '"x_m": 8.8')
            wait_for_speed(drive, lambda mps: 0 < mps < 0.15)
        wait_for(machine, show_status, "a person is assumed at (10.0, 0.0)")
        wait_for_speed(drive, lambda mps: mps < 0.15)
        assert "local/drive/speed fell back" in machine.shell("flockmq stops robot")
        machine.shell(release)
        wait_for_speed(drive, lambda mps: mps == 0.2)

        edit(machine.folder / "train.py", "[1.0, 1, 0.0]", "[1.0, 1, 1.5]")
        machine.shell(train)
        with pytest.raises(AssertionError, match='"a person at 1 m" gives speed'):
            machine.shell(pack_wrong)


def compare_with_the_topics_page(machine):
    for row in (row for row in TABLE if row.name in SEEN_LIVE):
        topic = re.sub(r"{\w+}", "+", row.pattern.replace("{sensor}", "detector"))
        sent = json.loads(machine.shell(f"mosquitto_sub -p 1884 -t '{topic}' -C 1"))
        (example,) = blocks("topics.md", topic_heading(row))
        assert json.loads(example.text).keys() == sent.keys(), row.name


def follow_the_debugging_page(machine):
    for line in commands("docs/debugging.md"):
        if line.startswith("mosquitto_sub"):
            assert machine.shell(f"{line} -C 1"), line
        else:
            shown = machine.shell(f"{line} 2>&1")
            assert ("Not authorized" in shown) == ("-V 5" in line), shown


def on_two_machines(camera, robot):
    heading = "8. Move the robot to its own machine"
    init, invitation, issue, set_hall, publish, show_status = step(heading)
    edit(camera.folder / "detector.py", '"y": 0.0', '"y": 2.0')
    camera.shell(init)
    invite(camera, invitation, robot)
    save_files(robot)
    replace_the_curve(robot.folder / "robot.toml")
    edit(robot.folder / "drive.py", "1884", "1883")
    edit(robot.folder / "robot.toml", "unsigned = true", "")
    _, floor, rest = (robot.folder / "robot.toml").read_text().partition("[floor]")
    with (robot.folder / "device.toml").open("a") as config:
        config.write(f"\n{floor}{rest}")
    with (
        running_on(camera, "flockmq run"),
        running_on(camera, "python detector.py"),
        running_on(robot, "flockmq run"),
        running_on(robot, "python drive.py") as drive,
    ):
        camera.shell(issue)
        # Nothing is published until the robot has started, and the devices have found each other.
        wait_for(camera, f"{publish}; echo status $?", "status 0")
        camera.shell(set_hall)
        wait_for_speed(drive, lambda mps: mps > 0.2)
        # An overloaded machine has problems of its own, so "All is well" cannot be required.
        for machine in (camera, robot):
            shown = machine.shell(show_status)
            assert not re.search("refused|may not", shown), shown


def test_real_camera_puts_a_person_in_the_aisle(tmp_path):
    pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    from tests.agent.sensors.camera.detection_graphs import yolox  # noqa: PLC0415 - it needs onnx
    from tests.agent.sensors.camera.figures import film  # noqa: PLC0415 - it needs OpenCV

    _downloads, table = blocks(PAGE, "7. Use a real camera")
    with two_machines(tmp_path) as (machine, _):
        save_files(machine)
        film(machine.folder / "aisle.mp4", [None] * 600, codec="mp4v")
        (machine.folder / "yolox_nano.onnx").write_bytes(yolox())
        (machine.folder / "coco.names").write_text("person\ncar\ndog")
        with (machine.folder / "camera.toml").open("a") as config:
            config.write("\n" + table.text.replace("source = 0 ", 'source = "aisle.mp4" '))
        with running_on(machine, step("2. Start the camera")[0]):
            objects = "mosquitto_sub -t local/flockmq/floor/map/objects -C 1"
            (person,) = json.loads(wait_for(machine, objects, "camera/aisle"))
    assert (person["kind"], person["x_m"]) == ("person", pytest.approx(10, abs=3))
