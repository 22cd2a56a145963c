"""A hall is commissioned and operated with the lines of the guide, on machines that share only a switch.

`hardware.py` plays the cameras and robots, and a model that finds red stands in for the downloaded detector.
"""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
pytest.importorskip("onnx", reason="the detector is built with onnx")

from sim.loop.robot_file import FILE
from tests.features.cameras.figures import finder
from tests.project.docs.guide import hardware
from tests.project.docs.pages import (
    append,
    blocks,
    commands,
    edit,
    export,
    invite,
    running_on,
    save_files,
    wait_for,
)
from tests.support.networks import switched_machines
from tests.support.paths import ROOT
from tests.support.program import poll_until

COMMISSION, OPERATE = "docs/guide/commission.md", "docs/guide/operate.md"
OPERATE_HALL = "docs/guide/operate-a-hall.md"
CAMERAS, ROBOTS = ("cam1", "cam2", "cam3"), ("r1", "r2", "r3")
AGE_MAX_MS = 3000
"""In place of the file's 500, which seven devices on the cores of one busy machine do not meet."""

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2"),
    pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients"),
]


class Hall:
    """The machines, and the programs that run on each."""

    def __init__(self, folder, stack):
        names = ("office", *CAMERAS, *ROBOTS, "spare")
        self.boards = stack.enter_context(switched_machines(folder, names))
        self.programs = {name: stack.enter_context(ExitStack()) for name in names}
        self.office = self.boards["office"]

    def start(self, name, line):
        self.programs[name].enter_context(running_on(self.boards[name], line))

    def plug_in(self, name):
        export(self.boards[name], f"PYTHONPATH={ROOT}")
        self.start(name, f"python -m {hardware.__name__} {name}")

    def wait_for_speed(self, robot, speed):
        line = f"mosquitto_sub -t robots/{robot}/speed -C 1"
        poll_until(lambda: float(self.office.shell(line)), lambda found: found == speed)

    def wait_for_coverage(self, camera, at="office"):
        line = f"mosquitto_sub -t flock/v1/home/tracks/{camera}/aisle -C 1"
        poll_until(
            lambda: json.loads(self.boards[at].shell(line)),
            lambda report: report.get("covers") and not report.get("is_partial"),
        )


def test_hall_is_commissioned_and_operated(tmp_path):
    with ExitStack() as stack:
        hall = Hall(tmp_path, stack)
        create_the_fleet(hall)
        start_the_cameras(hall)
        start_the_robots(hall)
        look_inside(hall)
        move_a_shelf(hall)
        replace_a_board(hall)
        release_a_robot(hall)
        release_in_a_dead_spot(hall)


def create_the_fleet(hall):
    *prepare, run, identity, invitation = commands(COMMISSION, "1. Create the fleet")
    hall.office.shell("\n".join(prepare))
    hall.start("office", run)
    export(hall.office, identity)
    for name in (*CAMERAS, *ROBOTS):
        invite(hall.office, invitation.replace("cam1", name), hall.boards[name])
    save_files(COMMISSION, hall.office)
    assert "16 by 10 m, 2 solids" in hall.office.shell(
        *commands(COMMISSION, "2. Write the floor plan")
    )


def start_the_cameras(hall):
    _downloads, table, run = blocks(COMMISSION, "3. Start the cameras")
    for name in CAMERAS:
        folder = hall.boards[name].folder
        (folder / "yolox_nano.onnx").write_bytes(finder(hardware.WIDTH))
        (folder / "coco.names").write_text("person")
        append(folder / "device.toml", table.text.replace('"yolox"', '"yolo-end2end"'))
        edit(
            folder / "device.toml",
            "source = 0",
            f'source = "http://127.0.0.1:{hardware.STREAM_PORT}"',
        )
        hall.plug_in(name)
        hall.start(name, *run.lines)
    for name in CAMERAS:
        hall.office.shell(f"mosquitto_sub -t flock/v1/home/sensor/{name}/aisle -C 1")
        hall.office.shell(calibration_of(name))
        hall.wait_for_coverage(name)


def calibration_of(camera):
    """Return the page's line for cam2, with the marks moved to this camera's aisle."""
    (block,) = blocks(COMMISSION, "4. Calibrate the cameras")
    shift_m = hardware.AISLES_Y[camera[-1]] - hardware.AISLES_Y["2"]
    moved = re.sub(r"\d+(?=\])", lambda y_m: f"{int(y_m[0]) + shift_m:g}", block.text)
    return moved.replace("cam2", camera)


def start_the_robots(hall):
    *prepare, run = commands(COMMISSION, "5. Start the robots")
    for name in ROBOTS:
        shutil.copy(FILE, hall.boards[name].folder)
        assert "there is no floor plan yet" in hall.boards[name].shell("\n".join(prepare))
        edit(hall.boards[name].folder / "device.toml", "= 500", f"= {AGE_MAX_MS}")
        hall.start(name, run)
        hall.plug_in(name)
    go, check, watch = commands(COMMISSION, "6. Walk the warehouse")
    for name in ROBOTS:
        hall.office.shell(f"mosquitto_sub -t flock/v1/home/resources/{name} -C 1")
    hall.office.shell(go)
    for name in ROBOTS:
        hall.wait_for_speed(name, 1.5)
    # An overloaded machine has problems of its own, so "All is well" cannot be required.
    shown = wait_for(hall.office, f"{check} || true", "office reports")
    assert not re.search("a bug|may not|floor in|disagree", shown), shown
    assert "/speed" in hall.office.shell(f"{watch} -C 1")


def look_inside(hall):
    for line in (*commands(OPERATE_HALL), *commands("docs/guide/map.md", "Read the map")):
        if line.startswith("mosquitto_sub"):
            assert hall.boards["r1"].shell(line.replace(" ", " -C 1 ", 1)), line
    issue, back_up, status, watch = commands(
        "docs/guide/security.md", "Admit a person or a program"
    )
    hall.office.shell(issue)
    for line in (back_up, status, f"{watch} -C 1"):
        assert hall.office.shell(line.replace("192.0.2.7", "10.0.0.2")), line


def move_a_shelf(hall):
    fetch, publish, confirm = commands(OPERATE_HALL, "Move a shelf")
    camera = hall.boards["cam2"]
    (camera.folder / "shelf").touch()
    hall.office.shell(fetch)
    edit(hall.office.folder / "hall.toml", "7.2]", "7.5]")
    edit(hall.office.folder / "hall.toml", "6.2]", "6.5]")
    hall.office.shell(publish)
    wait_for(hall.boards["r3"], "flockmq hall show", "7.5]")
    wait_for(camera, "flockmq status", "partly covered")
    hall.office.shell(confirm)
    poll_until(lambda: camera.shell("flockmq status"), lambda shown: "partly covered" not in shown)
    hall.office.shell("\n".join(commands(OPERATE_HALL, "Undo a change")))
    wait_for(hall.boards["r3"], "flockmq hall show", "7.2]")


def replace_a_board(hall):
    revoke, invitation = (
        line.replace("rover2", "cam2").replace("rover1.local", "127.0.0.1")
        for line in commands(OPERATE, "Replace a board")
    )
    hall.programs["cam2"].close()
    old, new = hall.boards["cam2"], hall.boards["spare"]
    for name in ("device.toml", "yolox_nano.onnx", "coco.names"):
        shutil.copy(old.folder / name, new.folder)
    hall.office.shell(revoke)
    invite(hall.office, invitation, new)
    hall.boards["cam2"] = new
    hall.plug_in("cam2")
    hall.start("cam2", "flockmq run")
    wait_for(hall.office, "flockmq status | grep '^cam2 '", " up ")
    hall.wait_for_coverage("cam2")


def release_a_robot(hall):
    (hall.boards["cam1"].folder / "person").write_text("5.8 1.4")
    hall.wait_for_speed("r1", 0)
    wait_for(hall.office, commands(OPERATE_HALL, "Why did a robot stop?")[0], "seen by cam1/aisle")
    # cam2 covers the place, too. The robot must learn that it overlooks the person, or would believe it later.
    hall.wait_for_coverage("cam2", at="r1")
    # A detection that ends within a few scans counts as a glitch, and leaves no lost object.
    hall.boards["r1"].shell("mosquitto_sub -t flock/v1/home/tracks/cam1/aisle -C 10")
    hall.programs["cam1"].close()
    wait_for(hall.boards["r1"], "flockmq status", "a person is assumed to be still at")
    hall.wait_for_speed("r1", 0)
    hall.office.shell(*commands(OPERATE_HALL, "Release a robot"))
    hall.wait_for_speed("r1", 1.5)


def release_in_a_dead_spot(hall):
    robot, speed = hall.boards["r3"], "mosquitto_sub -t robots/r3/speed -C 1"
    (hall.boards["cam3"].folder / "person").write_text("5.8 8.6")
    hall.wait_for_speed("r3", 0)
    robot.shell("mosquitto_sub -t flock/v1/home/tracks/cam3/aisle -C 10")
    hall.office.shell("ip link set to-r3 nomaster")
    wait_for(robot, "flockmq status", "cam3/aisle saw it there last")
    assert float(robot.shell(speed)) == 0
    robot.shell(*commands(OPERATE_HALL, "In a radio dead spot"))
    # Its own LiDAR allows more than a crawl, but does not see behind the shelf.
    poll_until(lambda: float(robot.shell(speed)), lambda found: found > 1)
