"""A camera calibrates and checks itself against other observers."""

import asyncio
import math

import pytest

from bench.cameras.optics import ASPECT, Optics
from flockmq.cli.commands.fleet.calibrate import calibrate
from flockmq.cli.connection.connect import Target
from flockmq.features.cameras.calibration.proposal import propose
from flockmq.features.cameras.calibration.turns import TurnCheck
from flockmq.features.cameras.floor_view import HEIGHTS_M, FloorView
from flockmq.features.cameras.geometry.fitting import real_camera
from flockmq.features.cameras.options import Options
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import AgentError
from tests.features.cameras.calibration.walks import WALL, Eye, Lidar, eight, traffic_of
from tests.features.floor_tracker.devices import problems

NEW = Options(source=0)


def below(at_s):
    return 1.3 * math.sin(at_s / 1.5), 2.4 * math.sin(at_s / 3)


def line(at_s):
    return 5, eight(at_s)[1]


def circle(at_s):
    return 5 + 2 * math.cos(at_s / 2), 2 * math.sin(at_s / 2)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optics", "path", "kind", "aspect", "delay_s"),
    [
        (WALL, eight, "person", ASPECT, 0.35),
        long(WALL, eight, "person", 4 / 3, 1.2),
        long(WALL, eight, "robot", ASPECT, 0.1),
        long(Optics(4, 90), below, "person", ASPECT, 0.2),
        long(Optics(6, 55), eight, "person", ASPECT, 0.0),
        long(Optics(1.2, 5), eight, "person", ASPECT, 0.0),
    ],
)
def test_one_walk_gives_the_floor_and_the_delay(optics, path, kind, aspect, delay_s):
    def on_map(at_s):
        x, y = path(at_s)
        return 300 - y, x - 70

    proposal = propose(traffic_of(optics, path, [on_map], kind=kind, delay_s=delay_s), NEW, aspect)
    assert not isinstance(proposal, str), proposal
    assert proposal.delay_ms == pytest.approx(1_000 * delay_s, abs=60)
    view = FloorView(Options(source=0, floor=proposal.floor), aspect)
    for at_s in range(25):
        assert view.place("person", optics.box(*path(at_s))) == pytest.approx(on_map(at_s), abs=0.3)


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("path", "others", "lack"),
    [
        (lambda _: (0.5, 0), [eight], "nobody from head to foot"),
        (eight, [], "no other observer"),
        slow(line, [line], "straight line"),
        slow(eight, [circle], "matches nothing"),
        long(eight, [lambda at_s: eight(at_s + 2)], "add that to its delay_ms"),
        long(circle, [circle], "turns and stops"),
        long(lambda _: (5, 0), [lambda _: (5, 0)], "walk"),
        long(eight, [lambda at_s: eight(at_s + 5)], "walk"),
        long(eight, [lambda at_s: eight(at_s)[::-1]], "walk"),
        long(eight, [lambda at_s: [3.28 * each for each in eight(at_s)]], "walk"),
    ],
)
def test_walk_that_does_not_tell_gives_what_is_missing(path, others, lack):
    assert lack in str(propose(traffic_of(WALL, path, others), NEW, ASPECT))


@pytest.mark.slow
def test_people_whom_the_reference_misses_do_not_count_against_a_calibration():
    far = [lambda at_s, y=y: (8 + math.sin(at_s / 3 + y), y + math.cos(at_s)) for y in (-3, 3)]
    proposal = propose(traffic_of(WALL, eight, [eight], unreported=far), NEW, ASPECT)
    assert not isinstance(proposal, str), proposal
    view = FloorView(Options(source=0, floor=proposal.floor), ASPECT)
    assert view.place("person", WALL.box(6, 1)) == pytest.approx((6, 1), abs=0.3)


@pytest.mark.slow
def test_only_the_camera_that_has_turned_is_named():
    def misplaced(at_s):
        x, y = eight(at_s)
        return x, y + 0.6

    check = TurnCheck(real_camera(WALL.pairs(9), None, ASPECT).camera, ASPECT, HEIGHTS_M)
    assert check.turn_deg(traffic_of(WALL, eight, [eight, eight])) == 0
    assert check.turn_deg(traffic_of(WALL, eight, [eight, misplaced])) == 0
    assert check.turn_deg(traffic_of(WALL, eight, [misplaced])) is None
    bumped = traffic_of(WALL._replace(tilt_deg=32), eight, [eight, eight])
    assert check.turn_deg(bumped) == pytest.approx(2, abs=0.4)


@pytest.mark.long
@pytest.mark.virtual_time
async def test_command_calibrates_a_camera_which_later_reports_a_bump(capsys):
    async with LocalFleet() as fleet:
        lidar = await fleet.add_device({"device": "lidar", "floor": {}}, sensor=Lidar())
        door = await fleet.add_device({"device": "door"}, sensor=(eye := Eye()))
        await until(lambda: lidar.node.retained_value("flock/v1/home/status/door"))
        target = Target("127.0.0.1", lidar.port)
        for wrong, cause in (
            ("gate", "no device"),
            ("lidar", "no camera"),
            ("door/x", "door/sensor"),
            ("a/b/c", "DEVICE"),
        ):
            with pytest.raises(AgentError, match=cause):
                await calibrate(target, wrong, saves=True)
        await calibrate(target, "door", saves=False)
        assert "flockmq setting set flockmq-camera-sensor" in capsys.readouterr().out
        assert eye.newest_boxes().floor is None
        await calibrate(target, "door", saves=True)
        await asyncio.sleep(30)
        (walker,) = lidar.world.snapshot().objects.values()
        assert (walker.observers, "camera" in problems(door)) == (("door", "lidar"), False)
        eye.optics = WALL._replace(tilt_deg=32)
        await asyncio.sleep(55)
        assert "has turned by about 2" in problems(door)
        eye.optics = WALL
        await asyncio.sleep(55)
        assert "has turned" not in problems(door)
