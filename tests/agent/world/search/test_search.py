"""Whole devices search a yard together."""

import asyncio
import json
import math
import time
from contextvars import ContextVar

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.engine.results import InputMissing
from flockmq_agent.world.floor.places import centre_of, place_id, place_named
from flockmq_agent.world.search.overview import overview
from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.node import node
from tests.agent.world.search.searchers import (
    CAMERA,
    Searcher,
    config,
    rectangle,
    search,
    search_fleet,
    watch,
)
from tests.features.http.page.pages import finished

pytestmark = pytest.mark.virtual_time

ALL_ROUND = CAMERA | {"view_deg": 360}
PROGRESS = "local/flockmq/floor/map/search"


def told(robot):
    ((_, payload, _),) = robot.device.node.ingress.retained_matching(PROGRESS)
    return json.loads(payload)


def problems(robot):
    listed = robot.device.report()["problems"]
    return [f"{one['why']}; {one['do']}" for one in listed if one["kind"] == "search"]


@pytest.fixture
def clock_off_h(monkeypatch):
    """Return a variable with the hours by which the clocks are wrong of the devices that start next."""
    off_h = ContextVar("off_h", default=0)
    for module in wall_clock, node:
        monkeypatch.setattr(
            module, "wall_ms", lambda: time.time_ns() // 1_000_000 + off_h.get() * 3_600_000
        )
    return off_h


async def test_robot_searches_a_small_yard_and_tells_its_agent():
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 1, 1, size_m=4)
        assert told(robot) == {"done": False, "left": 1, "places": 4, "given_up": 0}
        async with robot.device.messages(PROGRESS) as messages:
            await search(robot, at_most_s=30)
            while not json.loads((await anext(messages)).payload)["done"]:
                pass
        assert robot.rows() == {}
        assert told(robot) == {"done": True, "left": 0, "places": 0, "given_up": 0}


@pytest.mark.long
async def test_team_drives_much_less_than_robots_that_each_search_all():
    driven_m = {}
    for names in "a", "abc":
        async with search_fleet() as fleet:
            team = [
                await Searcher.added(fleet, name, 1 + x, 1, 1.5, skip_taken=True)
                for x, name in enumerate(names)
            ]
            await search(*team, at_most_s=120)
            assert [robot.progress.left for robot in team] == [0] * len(team)
            driven_m[names] = sum(robot.driven_m for robot in team)
    assert driven_m["abc"] < 0.6 * 3 * driven_m["a"]


@pytest.mark.slow
async def test_row_keeps_its_point_while_a_robot_with_a_short_view_aims_at_it():
    async with search_fleet() as fleet:
        camera = {"mount": [0.4, 0, 0], "range_m": 1, "view_deg": 60}
        robot = await Searcher.added(fleet, "a", 3, 3, camera=camera, nearest=9)
        ahead, points = place_id(2, 1), set()
        await watch(0.2, robot)
        assert min(math.hypot(x, y) for x, y, *_ in robot.rows().values()) > 1.1
        for x_m in 3.2, 3.5, 3.8, 4.1:
            robot.pose[0] = x_m
            await watch(0.2, robot)
            x, y, *_ = robot.rows()[ahead]
            own_x = robot.inputs().floor.basis().moment_of("").pose[0]
            points.add((round(own_x + x, 2), y))
        assert len(points) == 1


@pytest.mark.slow
async def test_claim_takes_the_neighbouring_places_and_the_nearer_of_two_at_once_wins():
    async with search_fleet() as fleet:
        a = await Searcher.added(fleet, "a", 5.0, 6, nearest=40)
        b = await Searcher.added(fleet, "b", 5.2, 6, nearest=40)
        await watch(0.4, a, b)
        centres = {key: centre_of(*place_named(key)) for key in a.rows()}
        at = {centre: key for key, centre in centres.items()}
        a.claim, b.claim = at[2.75, 6.75], at[4.75, 6.75]
        await watch(0.4, a, b)
        near = {key for key in centres if math.dist(centres[key], centres[b.claim]) < 3}
        assert {key for key, row in a.rows().items() if row[3]} == near
        assert not any(row[2] for row in a.rows().values())
        assert {key: row[2:] for key, row in b.rows().items() if any(row[2:])} == {b.claim: [1, 0]}
        a.claim = at[10.75, 0.75]
        await watch(0.4, a, b)
        assert (a.rows()[a.claim][2:], b.rows()[a.claim][2:]) == ([1, 0], [0, 1])


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("camera", "scan", "pose"),
    [
        (ALL_ROUND | {"kinds": ["person"]}, [], {}),
        ({"kinds": ["can"]}, [], {}),
        (ALL_ROUND, [{"kind": "can"}], {}),
        (ALL_ROUND, b"garbage", {}),
        (ALL_ROUND, [], {"valid": False}),
    ],
    ids=["another class", "no coverage", "unplaced detection", "unreadable", "rejected pose"],
)
async def test_scan_that_could_not_have_found_a_target_searches_nothing(camera, scan, pose):
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 6, 6, camera=camera)
        robot.scan, robot.fields = scan, pose
        await watch(2, robot)
        assert robot.progress.left == 1
        for _ in range(12):
            await asyncio.sleep(1)
            listed = problems(robot)
        assert "detects all of can" in listed[0]
        assert not robot.device.world.floor("map").searched


async def test_glance_searches_nothing():
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 6, 6)
        for step in range(6):
            robot.pose[2] = step * 0.7
            await watch(0.2, robot)
        assert robot.progress.left == 1


@pytest.mark.parametrize(("scans", "is_target"), [(3, False), (5, True)])
async def test_ground_at_a_detection_is_searched_only_once_that_is_a_target(scans, is_target):
    async with search_fleet() as fleet:
        robot = await Searcher.added(
            fleet, "a", 2.5, 2.5, size_m=4, camera=ALL_ROUND | {"range_m": 4}
        )
        robot.scan = [{"kind": "can", "x": 3, "y": 3}]
        await watch(scans / 5, robot)
        assert bool(robot.device.world.floor("map").landmarks) == is_target
        assert [*robot.rows()] == ([] if is_target else [place_id(1, 1)])


@pytest.mark.slow
async def test_fixed_camera_searches_for_robots_and_a_dashboard_shows_it():
    async with search_fleet() as fleet:
        eye = {"covers": rectangle(0, 0, 6.2, 12)}
        camera = await fleet.add_device({"device": "cam", "floor": {"observers": {"eye": eye}}})
        robot = await Searcher.added(fleet, "a", 1, 1)
        assert finished(overview(camera.world.floor("map"), time.monotonic_ns())) is None
        for _ in range(45):
            await camera.publish("local/flockmq/scan/eye", [])
            await asyncio.sleep(1)
        shown = finished(overview(camera.world.floor("map"), time.monotonic_ns()))
        assert shown.left == pytest.approx(robot.progress.left) == 11 / 23
        assert sum(byte.bit_count() for byte in shown.searched) == 12 * 23
        assert (shown.x_m, shown.cell_m, shown.columns, shown.kinds) == (-0.25, 0.5, 24, ("can",))


@pytest.mark.long
@pytest.mark.parametrize(("gone_h", "late_h"), [(5, -3), (-3, 5)])
async def test_late_and_restarted_robots_know_the_ground_of_one_that_has_gone_and_its_age(
    clock_off_h, gone_h, late_h
):
    async with search_fleet() as fleet:
        keys = {"camera": ALL_ROUND, "unsearched_s": 100}
        await fleet.add_device({"device": "relay"})
        clock_off_h.set(gone_h)
        gone = await Searcher.added(fleet, "gone", 3, 3, **keys)
        await watch(2, gone)
        left = gone.progress.left
        await asyncio.sleep(7)
        await fleet.kill("gone")
        await asyncio.sleep(40)
        clock_off_h.set(late_h)
        robot = await Searcher.added(fleet, "late", 9, 9, **keys)
        assert robot.progress.left == left < 0.85
        await fleet.restart("late")
        await asyncio.sleep(35)
        assert robot.progress.left == left
        await asyncio.sleep(20)
        assert robot.progress.left == 1


@pytest.mark.slow
async def test_robot_alone_keeps_its_ground_through_a_restart_and_adds_to_it():
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 3, 3, camera=ALL_ROUND)
        lefts = []
        for _ in range(2):
            await watch(1, robot)
            lefts.append(robot.progress.left)
            await asyncio.sleep(8)
            await fleet.restart("a")
            await asyncio.sleep(6)
            assert robot.progress.left == lefts[-1]
            robot.pose[:2] = 9, 9
        assert lefts[1] < lefts[0] - 0.1


@pytest.mark.long
async def test_sides_of_a_split_merge_their_ground_with_its_age(clock_off_h):
    async with search_fleet() as fleet:
        keys = {"camera": ALL_ROUND, "unsearched_s": 100}
        a = await Searcher.added(fleet, "a", 3, 3, **keys)
        clock_off_h.set(5)
        b = await Searcher.added(fleet, "b", 9, 9, **keys)
        fleet.cut("b")
        await watch(1, a, b)
        searched = 2 - a.progress.left - b.progress.left
        await asyncio.sleep(60)
        await fleet.heal()
        await asyncio.sleep(25)
        assert [1 - a.progress.left, 1 - b.progress.left] == pytest.approx([searched] * 2)
        await asyncio.sleep(20)
        assert a.progress.left == b.progress.left == 1


@pytest.mark.slow
async def test_neighbour_shares_the_ground_of_a_robot_that_crashes_before_it_can():
    async with search_fleet() as fleet:
        a = await Searcher.added(fleet, "a", 3, 3, camera=ALL_ROUND)
        await Searcher.added(fleet, "b", 5, 5)
        await watch(2, a)
        left = a.progress.left
        await fleet.kill("a")
        await asyncio.sleep(45)
        assert (await Searcher.added(fleet, "c", 9, 9)).progress.left == left < 0.85


@pytest.mark.long
@pytest.mark.parametrize("claims", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_place_that_cannot_be_seen_is_given_up_and_stays_unsearched(claims):
    async with search_fleet() as fleet:
        camera = CAMERA | {"blind": [rectangle(2.2, 2.2, 3.8, 3.2)]}
        robot = await Searcher.added(fleet, "a", 1, 1, size_m=6, camera=camera)
        robot.claims = claims
        await search(robot, at_most_s=120)
        assert (robot.rows(), told(robot)["done"], robot.progress.given_up) == ({}, True, 1)
        assert robot.progress.left == 6 / 121
        await asyncio.sleep(300)
        await watch(0.2, robot)
        assert len(robot.rows()) == 1


@pytest.mark.long
async def test_fence_that_the_floor_plan_lacks_traps_no_robot():
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 1, 1, size_m=6)
        robot.is_free = lambda x, _: x < 2
        await search(robot, at_most_s=150)
        assert robot.progress.given_up


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [True, False])
async def test_stopped_or_parked_robot_gives_up_nothing(is_stopped):
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 6, 6)
        await watch(1, robot)
        if is_stopped:
            robot.device._parts.emit(StopEvent("operator", "it is stopped"))
        for _ in range(30):
            first = next(iter(robot.rows()))
            robot.claim = first if is_stopped else None
            await robot.sense()
            await asyncio.sleep(1)
        assert robot.progress.given_up == 0


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("walls", "cause"),
    [(None, "has no walls"), (rectangle(0, 0, 400, 400), "400 by 400 m, which is too much")],
)
async def test_floor_plan_that_cannot_be_searched_gives_no_result_and_says_why(walls, cause):
    async with search_fleet() as fleet:
        robot = await Searcher.added(fleet, "a", 6, 6, floor={"walls": walls})
        await watch(0.4, robot)
        with pytest.raises(InputMissing, match=cause):
            robot.rows()
        assert not told(robot)["done"]
        for _ in range(12):
            await asyncio.sleep(1)
            listed = problems(robot)
        assert cause in listed[0]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"view_deg": 90}, "view_deg would hide"),
        ({"unsearched_s": 0}, "unsearched_s is 0; write seconds, from 10"),
        ({"kinds": list("abcdefghijklmnopq")}, "at most 16 classes"),
        ({"floor": {"pose": None, "body": None}}, "needs pose in"),
    ],
)
async def test_mistake_in_the_input_is_refused(keys, cause):
    async with search_fleet() as fleet:
        with pytest.raises(ConfigError, match=cause):
            await fleet.add_device(config("a", **keys))
