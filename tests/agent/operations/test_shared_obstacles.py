"""Reports with a fleet-wide id, with further fields, and with latitude and longitude."""

import asyncio

import pytest

from flockmq_agent.contract.geodetic import Origin
from flockmq_agent.contract.typed_names import id_for
from tests.agent.operations.reports import set_clock, shown
from tests.agent.operations.swarm import LOCAL, merged, send, swarm

pytestmark = pytest.mark.virtual_time

HARBOUR = {"origin": [53.54, 9.98], "pose": "pose"}


async def places(fleet, name):
    """Return x of each obstacle, which must be the same in the list and on the map."""
    listed = sorted(each["x_m"] for each in await merged(fleet, name, "obstacles"))
    on_map = await merged(fleet, name, "floor/map/objects")
    assert sorted(each["x_m"] for each in on_map) == listed
    return listed


@pytest.mark.slow
async def test_shared_reports_are_one_object_at_the_newest_position_until_that_expires():
    async with swarm(*"abc", floor={}) as fleet:
        for name, x_m, ttl_s in ("c", 1, 600), ("b", 2, 600), ("a", 3, 2):
            await fleet.device(name).report_obstacle("R4", "buoy", x_m, 0, ttl_s=ttl_s, shared=True)
            await fleet.agreed()
        assert [await places(fleet, name) for name in "abc"] == [[3]] * 3
        assert len(fleet.device("a").world.snapshot().obstacles) == 3, "each is its device's event"
        await asyncio.sleep(2)
        assert fleet.device("a").world.snapshot().counts == {"obstacles": 1}
        assert await places(fleet, "c") == [2]


async def sight(fleet, name, x_m=1, ttl_s=600):
    await fleet.device(name).report_obstacle("R4", "buoy", x_m, 0, ttl_s=ttl_s, shared=True)


@pytest.mark.parametrize("finders", ["a", "ab", "ac"])
@pytest.mark.parametrize("again", "ab")
async def test_any_device_removes_a_shared_obstacle_until_it_is_seen_again(finders, again):
    async with swarm(*"abc", floor={}) as fleet:
        for name in finders:
            await sight(fleet, name)
        await fleet.device("b").remove_obstacle("R4")
        assert await shown(fleet) == [[]] * 3
        for _ in range(2):
            await fleet.device("b").remove_obstacle("R4")
            await sight(fleet, "b", 2)
        await sight(fleet, again, 2, ttl_s=3)
        assert await shown(fleet) == [[2]] * 3
        await fleet.device("c").remove_obstacle("R4")
        assert await shown(fleet) == [[]] * 3


@pytest.mark.parametrize("ahead_s", [0, 30, -30])
@pytest.mark.parametrize("is_sighting_later", [False, True])
async def test_later_of_a_sighting_and_a_removal_wins_after_a_split(
    monkeypatch, ahead_s, is_sighting_later
):
    async with swarm(*"abc", floor={}) as fleet:
        set_clock(monkeypatch, fleet, "a", ahead_s)
        fleet.cut("a")
        steps = [sight(fleet, "a"), fleet.device("b").remove_obstacle("R4")]
        for step in steps[:: -1 if is_sighting_later else 1]:
            await step
            await asyncio.sleep(3)
        await fleet.heal()
        assert await shown(fleet) == [[1] * is_sighting_later] * 3


async def test_removal_beats_the_repeated_reports_of_a_device_that_leaves_and_restarts(monkeypatch):
    report = b'{"kind": "buoy", "x_m": 1, "y_m": 0, "ttl_s": 600, "shared": true}'
    async with swarm(*"abc", floor={}) as fleet:
        set_clock(monkeypatch, fleet, "b", -30)
        for _ in range(3):
            ingress = fleet.device("a").node.ingress
            ingress.client_publish(f"{LOCAL}obstacle/R4/report", report, 0, retained=False)
            await asyncio.sleep(0.2)
        fleet.cut("a")
        await asyncio.sleep(5)
        await fleet.device("b").remove_obstacle("R4")
        await fleet.restart("a")
        await fleet.heal()
        assert await shown(fleet) == [[]] * 3


@pytest.mark.parametrize("ahead_s", [0, 0.5, 30])
async def test_report_that_is_just_older_than_a_removal_does_not_bring_it_back(
    monkeypatch, ahead_s
):
    async with swarm(*"abc", floor={}) as fleet:
        set_clock(monkeypatch, fleet, "a", ahead_s)
        fleet.cut("a")
        await sight(fleet, "a")
        await asyncio.sleep(0.1)
        await fleet.device("b").remove_obstacle("R4")
        await fleet.heal()
        assert await shown(fleet) == [[]] * 3


async def test_removal_that_is_repeated_after_a_clock_step_spares_a_later_sighting(monkeypatch):
    async with swarm(*"ab", floor={}) as fleet:
        await fleet.device("b").remove_obstacle("R4")
        await asyncio.sleep(3)
        await sight(fleet, "a")
        await asyncio.sleep(3)
        set_clock(monkeypatch, fleet, "b", 120)
        await asyncio.sleep(10)
        assert await shown(fleet, "ab") == [[1], [1]]


async def test_report_of_a_device_that_is_gone_stays_removed_on_one_that_joins_later():
    async with swarm(*"ab", floor={}) as fleet:
        await sight(fleet, "a")
        await fleet.agreed()
        fleet.cut("a")
        await fleet.device("b").remove_obstacle("R4")
        await asyncio.sleep(70)
        await fleet.add_device({"device": "c", "floor": {}})
        assert await shown(fleet, "bc") == [[], []]
        assert fleet.device("c").world.obstacle_event("flock/v1/home/obstacle/a/" + id_for("R4"))


async def test_sighting_after_a_removal_expires_on_time_although_its_device_is_gone():
    async with swarm(*"ab", floor={}) as fleet:
        await fleet.device("a").remove_obstacle("R4")
        await sight(fleet, "a", ttl_s=3)
        assert await shown(fleet, "b") == [[1]]
        fleet.cut("a")
        assert await shown(fleet, "b") == [[]]


@pytest.mark.slow
async def test_other_reports_with_that_id_stay_apart():
    async with swarm(*"abc", floor={}) as fleet:
        for x_m, name in enumerate("abc"):
            await fleet.device(name).report_obstacle("0", "buoy", 10 * x_m, 0, shared=name == "a")
        assert await places(fleet, "a") == [0, 10, 20]


async def test_further_fields_reach_subscribers_and_replace_none_of_the_devices():
    async with swarm("a", "b") as fleet:
        further = {"z_m": 0.4, "score": 87, "by": {"sonar": [1]}, "device": "mine"}
        await send(fleet, "a", "obstacle/r/report", {"kind": "rock", "x": 3, "y": 1, **further})
        own = {"device": "a", "id": "r", "kind": "rock", "x_m": 3, "y_m": 1, "frame": "map"}
        assert await merged(fleet, "b", "obstacles") == [further | own]


async def test_frame_with_the_slash_of_ros_is_that_frame():
    async with swarm("a", floor={}) as fleet:
        await fleet.device("a").report_obstacle("r", "rock", 1, 0, frame="/map")
        assert await places(fleet, "a") == [1]


@pytest.mark.parametrize(
    ("origin", "position", "metres"),
    [
        ((0, 0), (0.001, 0), (0, 110.574)),  # the lengths of a degree on WGS 84
        ((0, 0), (0, -0.001), (-111.319, 0)),
        ((60, 10), (60.001, 10.001), (55.799, 111.413)),
        ((-30, 179.9995), (-30, -179.9995), (96.486, 0)),
    ],
)
def test_degrees_become_metres_east_and_north(origin, position, metres):
    assert Origin(origin, 1_000).place(*position) == pytest.approx(metres, abs=0.003)


async def test_pose_and_report_in_degrees_give_the_distance_and_the_bearing():
    async with swarm("a", floor=HARBOUR) as fleet:
        device = fleet.device("a")
        await device.report_obstacle("r", "buoy", lat=53.5402, lon=9.98)
        pose = {"lat": 53.5401, "lon": 9.98, "compass_deg": 0}
        await device.publish("flock/v1/home/sensor/a/pose", pose)
        assert await places(fleet, "a") == [0]
        assert device.world.floor_state.own_pose.pose == pytest.approx((0, 11.13, 1.5708), abs=0.01)
        assert (await merged(fleet, "a", "obstacles"))[0]["y_m"] == pytest.approx(22.26, abs=0.01)


@pytest.mark.parametrize(
    ("floor", "lat", "lon", "remedy"),
    [
        ({}, 53.54, 9.98, "write origin"),
        (HARBOUR, 9.98, 53.54, "order"),
        (HARBOUR, 0, 0, "GPS fix"),
    ],
)
async def test_degrees_without_a_place_are_refused(floor, lat, lon, remedy):
    async with swarm("a", floor=floor) as fleet:
        with pytest.raises(ValueError, match=remedy):
            await fleet.device("a").report_obstacle("r", "buoy", lat=lat, lon=lon)


@pytest.mark.slow
async def test_another_origin_and_a_heading_of_unknown_direction_are_problems():
    async with swarm("a", floor=HARBOUR) as fleet:
        await fleet.add_device({"device": "b", "floor": {"origin": [53.54, 9.99]}})
        for _ in range(20):
            pose = {"lat": 53.54, "lon": 9.98, "heading_deg": 90}
            await fleet.device("a").publish("flock/v1/home/sensor/a/pose", pose)
            await asyncio.sleep(1)
        problems = str(fleet.device("a").report()["problems"])
        assert "b has another origin" in problems
        assert "give compass_deg" in problems


@pytest.mark.parametrize("near_miss", [{"ttl": 5}, {"share": True}])
async def test_method_refuses_a_near_miss_as_a_message_does(near_miss):
    async with swarm("a") as fleet:
        with pytest.raises(ValueError, match="is not a known key, but looks like"):
            await fleet.device("a").report_obstacle("r", "rock", 1, 1, **near_miss)
