"""Robots claim objects in their poses."""

import asyncio

import pytest

from flockmq.features.http.page.floor_records import FloorSources, object_record
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.sensors.floor.part import FloorPart
from tests.agent.operations.swarm import merged, swarm
from tests.agent.sensors.floor.rovers import yard
from tests.features.floor_tracker.team import ROBOT, publish_pose, rows, stand
from tests.features.http.page.pages import finished

pytestmark = pytest.mark.virtual_time

MINE, TAKEN, FREE = [1, 0], [0, 1], [0, 0]


def at(x_m, claim=None):
    return {"x_m": x_m, "claim": claim}


def claims(fleet, names, target="Probe 1"):
    return [rows(fleet, name, "sample", "mine", "taken")[target] for name in names]


async def report(fleet):
    for name, x_m in ("Probe 1", 5), ("7", 9):
        await fleet.device("a").report_obstacle(name, "sample", x_m, 0, shared=True)


@pytest.mark.parametrize("floor", [ROBOT, {"pose": "pose"}])
async def test_first_claim_holds_against_a_nearer_robot_until_it_is_released(floor):
    async with swarm(*"abc", floor=floor) as fleet:
        await report(fleet)
        await stand(fleet, 0.3, a=at(4), b=at(0, "Probe 1"), c=at(1))
        await stand(fleet, 3, a=at(4, "Probe 1"), b=at(0, "Probe 1"), c=at(1, 7))
        assert claims(fleet, "abc") == [TAKEN, MINE, TAKEN]
        assert list(rows(fleet, "c", "sample", "x", skip_taken=True)) == ["7"]
        await stand(fleet, 0.1, a=at(4, "Probe 1"), b=at(0), c=at(1))
        assert claims(fleet, "abc") == [MINE, TAKEN, TAKEN]
        assert claims(fleet, "abc", "7") == [FREE] * 3


async def test_nearer_of_two_simultaneous_claims_wins_and_stays_the_winner_when_overtaken():
    async with swarm(*"abc", floor=ROBOT) as fleet:
        await report(fleet)
        await stand(fleet, 0.3, a=at(0), b=at(1), c=at(2))
        for step in range(20):
            await stand(fleet, 0.1, a=at(step / 5, "Probe 1"), b=at(1, "Probe 1"), c=at(2))
            assert claims(fleet, "abc") == [TAKEN, MINE, TAKEN]


async def test_claim_of_a_silent_robot_is_free_within_two_seconds_and_is_not_regained():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        await report(fleet)
        await stand(fleet, 1, a=at(4, "Probe 1"), b=at(0))
        await stand(fleet, 1.2, b=at(0))
        assert claims(fleet, "b") == [TAKEN]
        await stand(fleet, 0.4, b=at(0))
        assert claims(fleet, "b") == [FREE]
        await stand(fleet, 0.2, b=at(0, "Probe 1"))
        await stand(fleet, 0.2, a=at(4, "Probe 1"), b=at(0, "Probe 1"))
        assert claims(fleet, "ab") == [TAKEN, MINE]


@pytest.mark.parametrize(
    ("cause", "after"), [("model", [TAKEN, MINE]), ("operator", [MINE, TAKEN])]
)
async def test_robot_that_is_stopped_for_its_own_fault_leaves_its_object_to_another(cause, after):
    async with swarm(*"ab", floor=ROBOT) as fleet:
        await report(fleet)
        poses = {"a": at(4, "Probe 1"), "b": at(0, "Probe 1")}
        await stand(fleet, 0.3, **poses)
        for why in "it is stopped", "":
            fleet.device("a")._parts.emit(StopEvent(cause, why))
            await stand(fleet, 0.1, **poses)
            assert claims(fleet, "ab") == after
        await stand(fleet, 0.1, a=poses["a"], b=at(0))
        assert claims(fleet, "ab") == [MINE, TAKEN]


async def test_both_sides_of_a_split_hold_an_object_and_settle_within_a_second():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        await report(fleet)
        await stand(fleet, 0.3, a=at(0), b=at(4))
        fleet.cut("b")
        poses = {"a": at(0, "Probe 1"), "b": at(4, "Probe 1")}
        await stand(fleet, 3, **poses)
        assert claims(fleet, "ab") == [MINE, MINE]
        await fleet.heal()
        await stand(fleet, 1, **poses)
        assert claims(fleet, "ab") == [TAKEN, MINE]


async def test_each_id_of_a_row_claims_its_object_and_no_other():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        for y_m, name in enumerate("ab", 1):
            await fleet.device(name).report_obstacle("0", "rock", 3, y_m)
        await fleet.device("b").report_obstacle("b", "rock", 3, 3, shared=True)
        await fleet.device("b").publish(
            "local/flockmq/scan/lidar", [{"kind": "cow", "x": 9, "y": 9}]
        )
        await stand(fleet, 0.2, a=at(0), b=at(1))
        ids = list(rows(fleet, "a", [], "x"))
        assert (len(ids), ids[1], ids[3]) == (5, "0", "b")
        for claim in ids[1:]:  # the nearest is the robot b
            await stand(fleet, 0.1, a=at(0, claim), b=at(1))
            assert [key for key, (mine,) in rows(fleet, "a", [], "mine").items() if mine] == [claim]


@pytest.mark.parametrize("claim", ["b", "walker"])
async def test_claim_of_a_robot_or_a_person_is_refused_so_that_it_stays_in_all_rows(claim):
    floor = ROBOT | {"body": {"kind": "rover"}}
    async with swarm(*"abc", floor=floor) as fleet:
        await fleet.device("b").report_obstacle("walker", "Person", 3, 3, shared=True)
        await stand(fleet, 0.3, a=at(0, claim), b=at(2), c=at(4))
        assert claim in rows(fleet, "c", [], "x", skip_taken=True)
        problems = fleet.device("a").report()["problems"]
        assert f"its claim of {claim} is ignored" in [one["what"] for one in problems]


async def test_map_says_who_holds_an_object():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        await report(fleet)
        await publish_pose(fleet, "b", 0, claim="7")
        listed = await merged(fleet, "a", "floor/map/objects")
        assert {one["obstacle"]: one["claimed_by"] for one in listed if "claimed_by" in one} == {
            "7": "b"
        }
        drawn = finished(FloorSources().update(fleet.device("a").world.snapshot()))["objects"]
        records = [object_record(*item)[1] for item in drawn.items()]
        assert {one["label"]: one.get("claimed_by") for one in records} == {
            "Probe 1": None,
            "7": "b",
        }


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"claim": ["7"]}, "claim is ['7']"),
        ({"claim": "a/b"}, "claim is 'a/b'"),
        ({"claim": "8"}, "claims 8, which is not on the map"),
        ({"Claim": "7"}, "Claim is not a known key"),
        ({"claimed": 7}, "claimed is not a known key"),
        ({"claim_id": "7"}, "claim_id is not a known key"),
    ],
)
async def test_claim_without_an_effect_is_a_problem_and_the_pose_still_counts(fields, text):
    async with swarm("a", floor=ROBOT) as fleet:
        await report(fleet)
        for _ in range(15):
            await publish_pose(fleet, "a", 0, **fields)
            await asyncio.sleep(1)
            problems = fleet.device("a").report()["problems"]
        assert [text in f"{one['what']} {one['why']}" for one in problems] == [True]
        assert claims(fleet, "a", "7") == [FREE]


@pytest.mark.parametrize("cause", ["operator", "start"])
async def test_stopped_robot_is_not_blamed_for_a_claim_that_it_cannot_change(cause):
    async with swarm("a", floor=ROBOT) as fleet:
        for why, count in ("it is stopped", 0), ("", 1):
            fleet.device("a")._parts.emit(StopEvent(cause, why))
            for _ in range(15):
                await publish_pose(fleet, "a", 0, claim="8")
                await asyncio.sleep(1)
                problems = fleet.device("a").report()["problems"]
            assert len(problems) == count


async def test_each_of_two_poses_in_one_turn_is_read_with_its_own_fields():
    async with yard("a") as team:
        device, taken = team.fleet.device("a"), []
        device._parts.require(FloorPart).poses.add = lambda fields, _: taken.append(fields["x_m"])
        for x_m in 1, 2:
            device.node.publish_nowait("flock/v1/home/sensor/a/pose", f'{{"x_m": {x_m}}}')
        await asyncio.sleep(0.01)
        assert taken == [1, 2]
