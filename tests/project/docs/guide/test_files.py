"""The guide's TOML is valid, its table of cameras is right, and its one robot file brakes as described."""

import asyncio
import math
import re

import pytest

from flockmq.cli.commands.hall.hall import read_hall
from flockmq.device import Device
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.options import Options
from flockmq_agent.core.config.device_config import load
from flockmq_agent.world.floor.geometry import contains
from sim.loop.robot_file import FILE
from tests.agent.fleet.stop_signal.robots import GO, order
from tests.features.cameras.pinhole import ASPECT, Pinhole
from tests.project.docs.pages import blocks, section
from tests.support.waiting import DEADLINE_S

SEQUELS = [f"docs/features/{name}.md" for name in ("access", "cameras", "commands", "first-robot")]
TOMLS = [
    each.text
    for page in (*sorted(FILE.parent.glob("*.md")), *SEQUELS)
    for each in blocks(page)
    if each.language == "toml"
]
_, CAMERA = blocks("docs/guide/camera.md", "Add the camera")
(OVERRIDE,) = blocks("docs/guide/boards.md", "Change a single board")


def test_guide_shows_the_robots_file_and_no_other():
    shown = [text for text in TOMLS if "[[command]]" in text]
    assert shown == [FILE.read_text().partition("\n")[2]]


def test_tables_are_valid(tmp_path):
    path = tmp_path / "device.toml"
    for text in TOMLS:
        path.write_text(text)
        if text.startswith("# hall.toml"):
            read_hall(path)
        elif text == OVERRIDE.text:
            (tmp_path / "rover.toml").write_text(CAMERA.text)
            path.write_text(f'device = "gate"\nswarm = "."\n{text}')
            load(path)
        # Other tests of this folder run the inputs, and the options of a version.
        elif "inputs" not in text and not text.startswith(("# drive-1.toml", "# drive-2.toml")):
            path.write_text(text if "device = " in text else f'device = "gate"\n{text}')
            load(path)


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(("person_m", "speed"), [(6, 1.5), (2.5, 0.75)])
async def test_robot_stands_until_it_has_evidence_and_then_follows_its_curve(
    tmp_path, person_m, speed
):
    path = tmp_path / "device.toml"
    path.write_text(f"{FILE.read_text()}[broker]\nport = 0\n")
    speeds = []
    async with Device(load(path)) as robot, asyncio.timeout(DEADLINE_S):
        assert (await anext(robot.messages("robots/r1/speed"))).payload == b"0.0"
        await order(robot, GO)
        robot.node.subscribe(
            lambda batch: speeds.extend(
                float(m.payload) for m in batch if m.topic == "robots/r1/speed"
            )
        )
        while speeds[-5:] != [pytest.approx(speed, abs=0.01)] * 5:
            await robot.publish(
                "flock/v1/home/sensor/r1/pose", {"x_m": 0, "y_m": 0, "heading_rad": 0}
            )
            await robot.publish(
                "local/flockmq/scan/lidar", [{"kind": "person", "x": person_m, "y": 0}]
            )
            await asyncio.sleep(0.1)


@pytest.mark.slow
def test_cameras_cover_what_the_plan_says():
    text = section("docs/features/cameras.md", "Work out what one camera covers")
    rows = re.findall(r"(?m)^\| \d.*", text)
    assert rows
    for row in rows:
        view_deg, height_m, tilt_deg, pixels, *stated = map(int, re.findall(r"\d+", row))
        zoom = ASPECT / 2 / math.tan(math.radians(view_deg / 2))
        marks = [(x, side * y) for x, y in ((6, 2), (10, 3), (24, 4)) for side in (1, -1)]
        pairs = Pinhole(height_m=height_m, tilt=math.radians(tilt_deg)).pairs(marks)
        points = tuple(
            (0.5 + (u - 0.5) * zoom, 0.5 + (v - 0.5) * zoom, x, y) for u, v, x, y in pairs
        )
        view = FloorView(Options(source=0, floor=points), ASPECT, (pixels, round(pixels / ASPECT)))
        covers, steps = view.scan([], [], []).covers, [each / 10 for each in range(400)]
        ahead = [x for x in steps if contains(covers, x, 0)]
        width_m = 2 * max(y for y in steps if contains(covers, 5, y))
        assert [ahead[0], ahead[-1], width_m] == pytest.approx(stated, abs=0.6), row
