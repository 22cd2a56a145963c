"""deploy/recipes and docs/features/mappings.md: their sensors work as they are written."""

import asyncio
import math
import re
import shlex
import time
import tomllib

import pytest

from flockmq.features.mqtt_sensors.sensor import make
from flockmq.testing import LocalFleet
from tests.features.floor_tracker.devices import places, problems, scanning
from tests.project.docs.pages import blocks
from tests.project.docs.products import (
    FRIGATE,
    RADAR,
    RECIPES,
    TAGS,
    VEHICLE,
    collected,
    frigate,
    radar,
    recipe,
    tag,
)
from tests.support.program import output_of

GATE = 'device = "gate"\n[floor]\nzones = { press = [[4, 1], [6, 1], [6, 3], [4, 3]] }\n'
STATS = '{"cameras": {"door": {"camera_fps": 5, "skipped_fps": %d, "detection_enabled": true}}}'


def settings(*names):
    return tomllib.loads(GATE + "".join(map(recipe, names)).replace('device = "gate"', ""))


def people(device):
    return device.world.floor("map").zones["press"].count("person")


def age_s(device):
    (observer,) = device.world.floor("map").observers
    return (time.monotonic_ns() - observer.scanned_ns) / 1e9


@pytest.mark.parametrize("name", [FRIGATE, RADAR, TAGS, VEHICLE])
def test_sample_message_gives_what_the_recipe_shows(name):
    sample = "".join(re.findall(r"(?m)^#   (.*\n)", recipe(name)))
    command, shown = sample.replace("\\\n", "").split("\n", 1)
    assert output_of(*shlex.split(command.removeprefix("$ flockmq")), cwd=RECIPES) == shown


def test_sample_message_gives_what_the_page_shows(tmp_path):
    toml, command, shown = (each.text for each in blocks("docs/features/mappings.md"))
    (tmp_path / "device.toml").write_text(toml)
    assert output_of(*shlex.split(command)[1:], cwd=tmp_path) == shown


@pytest.mark.long
@pytest.mark.virtual_time
async def test_person_whom_frigate_a_radar_and_a_tag_see_is_one_object():
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(settings(FRIGATE, RADAR, TAGS))
        start_s = time.monotonic() + 95

        def where(error_m=0.0):
            return 3.5 + min(max(time.monotonic() - start_s, 0), 3) * 1.2, 2 + error_m

        fleet.run("gate", frigate(lambda: where(0.2)))
        await asyncio.sleep(91)  # until Frigate has named everybody
        fleet.run("gate", radar(lambda: where(-0.2)))
        fleet.run("gate", tag(where))
        await asyncio.sleep(3)
        for _ in range(40):  # the person stands, walks, and stands again
            (person,) = gate.world.snapshot().objects.values()
            assert person.observers == ("gate/door", "gate/radar", "gate/tags")
            assert math.dist((person.x_m, person.y_m), where()) < 0.75
            await asyncio.sleep(0.2)


@pytest.mark.long
@pytest.mark.virtual_time
async def test_frigate_counts_a_standing_person_until_they_leave_or_its_camera_dies():
    place, fps = (5, 2), 5.0
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(settings(FRIGATE))
        fleet.run("gate", frigate(lambda: place, lambda: fps))
        await asyncio.sleep(50)
        # The lower edge of a box is at the toes, and the body is behind them.
        assert (places(gate), people(gate)) == ([("person", 5.1, 2)], None)
        assert age_s(gate) == pytest.approx(51, abs=0.5)
        await asyncio.sleep(42)
        assert people(gate) == 1
        place = None
        await asyncio.sleep(3)
        assert people(gate) == 0
        fps = 0.0
        await asyncio.sleep(20)
        assert people(gate) is None
        assert "door detects nothing (message on frigate/stats" in problems(gate)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("available", "stopped"),
        ("door/enabled/state", "OFF"),
        ("door/detect/state", "OFF"),
        ("door/status/detect", "offline"),
        ("stats", STATS % 5),
    ],
)
async def test_frigate_that_does_not_look_covers_nothing(topic, payload):
    sensor = make("gate", {"scan": settings(FRIGATE)["sensor"][0]["scan"]})

    def is_watching(topic, payload):
        number = sensor.client_filters.index(topic := f"frigate/{topic}")
        sensor.on_dated_message(
            number, topic, payload.encode(), time.monotonic_ns(), retained=False
        )
        return sensor.observation().floor.is_whole

    for _ in range(6):
        is_watching("stats", STATS % 0)
        await asyncio.sleep(15)
    assert is_watching("stats", STATS % 0)
    assert not is_watching(topic, payload)
    assert not sensor.observation().floor.unplaced, "other observers can still watch its ground"


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_radar_counts_a_standing_person_until_they_leave_or_it_is_offline():
    place = 5, 2
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(settings(RADAR))
        fleet.run("gate", radar(lambda: place))
        await asyncio.sleep(12)
        assert (places(gate), people(gate)) == ([("person", 5, 2)], 1)
        assert age_s(gate) > 5
        place = None
        await asyncio.sleep(3)
        assert people(gate) == 0
        await gate.publish("radar/status", "offline", retain=True)
        await asyncio.sleep(0.3)
        assert people(gate) is None


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_twenty_tags_side_by_side_are_twenty_fresh_people():
    truth = [("person", 2 + number / 2, 2) for number in range(20)]
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(settings(TAGS))
        for _, *place in truth:
            fleet.run("gate", tag(place.copy, str(place[0])))
            await asyncio.sleep(0.01)
        await asyncio.sleep(1)
        for _ in range(40):
            assert (places(gate), age_s(gate) < 0.5) == (truth, True)
            await asyncio.sleep(0.03)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(("name", "product", "speeds"), [(TAGS, tag, {1.0}), (RADAR, radar, {0.0})])
async def test_quick_command_relies_on_tags_but_never_on_the_radar(name, product, speeds):
    command = {"topic": "speed", "input": {"nearest": ["person"]}, "curve": [[1, 0], [6, 2]]}
    robot = {
        "device": "robot",
        "floor": {"pose": [1.5, 2, 0]},
        "command": [command | {"fallback": 0.2, "age_max_ms": 500}],
    }
    async with LocalFleet() as fleet:
        await fleet.add_device(settings(name))
        fleet.run("gate", product(lambda: (5, 2)))
        device = await fleet.add_device(robot)
        await asyncio.sleep(4)
        values = collected(device, "speed")
        await asyncio.sleep(5)
        assert set(values) == speeds


@pytest.mark.long
@pytest.mark.virtual_time
async def test_tag_without_a_fix_holds_the_robot_until_it_is_found_elsewhere():
    command = {"topic": "speed", "input": {"nearest": ["person"]}, "curve": [[1.2, 0], [4, 1.5]]}
    command |= {"fallback": 0.2, "safe": "low", "watched": {"range_m": 3}}
    hall, place = [[-20, -20], [20, -20], [20, 20], [-20, 20]], (1, 0)
    async with LocalFleet() as fleet:
        await fleet.add_device(settings(TAGS))
        robot = await fleet.add_device(
            {"device": "robot", "floor": {"pose": [0, 0, 0]}, "command": [command]}
        )
        fleet.run("gate", scanning(lambda: {"objects": [], "covers": hall}))  # it misses the wearer
        fleet.run("gate", tag(lambda: place))
        fleet.run("gate", tag(lambda: (15, 0), "other"))
        await asyncio.sleep(4)
        values, place = collected(robot, "speed"), None
        await asyncio.sleep(12)
        assert set(values) == {0}
        place = 9, 0
        await asyncio.sleep(3)
        assert values[-1] == 1.5


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_person_whom_the_radar_has_lost_counts_until_it_sees_the_zone_empty():
    command = {
        "topic": "go",
        "input": "floor/map/zones.press.person.at_least",
        "curve": [[0, 1], [1, 0]],
    }
    command |= {"fallback": 0.5, "safe": "low", "age_max_ms": 10_000}
    place = 5, 2
    async with LocalFleet() as fleet:
        gate = await fleet.add_device(settings(RADAR) | {"command": [command]})
        fleet.run("gate", radar(lambda: place))
        values = collected(gate, "go")
        await asyncio.sleep(8)
        await gate.publish("radar/status", "offline", retain=True)
        place = None
        await asyncio.sleep(15)
        assert set(values) == {0}
        await gate.publish("radar/status", "online", retain=True)
        await asyncio.sleep(8)
        assert values[-1] == 1
