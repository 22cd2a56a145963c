"""Another device's report of a shared obstacle never hides this device's current one from its model."""

import time

import pytest

from flockmq_agent.inference.local.field_inputs import make
from tests.agent.operations.swarm import problems, swarm
from tests.features.floor_tracker.team import stand

pytestmark = pytest.mark.virtual_time

POSES = {"a": {"x_m": 0}, "b": {"x_m": 0}}


def rocks(fleet, name):
    """Return x of each rock in a robot's rows, all of which must have the agent's name."""
    source = {"nearest": 3, "kinds": ["rock"], "of": ["x"]}
    fields = make(name, {"inputs": {"x": source}})
    fields.look(fleet.device(name).world, time.monotonic_ns())
    values = fields.known_inputs()[0]["x"].ravel().astype(float).round(2).tolist()
    assert set(fields.row_ids()["x"]) <= {"rock-1", None}
    return [x_m for x_m in values if x_m]


async def report(fleet, name, x_m, seconds=0.1, kind="rock", **keys):
    rock = {"kind": kind, "x_m": x_m, "y_m": 0, "ttl_s": 60, "shared": True} | keys
    await fleet.device(name).publish("local/flockmq/obstacle/rock-1/report", rock)
    await stand(fleet, seconds, **POSES)


def robots():
    return swarm(*"ab", floor={"pose": "pose"})


async def test_each_robot_keeps_its_own_rock_and_the_collision_is_reported_until_it_ends():
    async with robots() as fleet:
        await report(fleet, "b", 50)
        for _ in range(25):
            await report(fleet, "a", 1)
            assert (rocks(fleet, "a"), rocks(fleet, "b")) == ([1], [1, 50])
            await report(fleet, "b", 50)
            assert (rocks(fleet, "a"), rocks(fleet, "b")) == ([1, 50], [50])
        assert min(problems(fleet, "a")).startswith(
            "a: a and b report different objects as the shared obstacle rock-1: "
            "a reports a rock at (1, 0), and b a rock at (50, 0); leave out `shared`"
        )
        await report(fleet, "b", 1, 20)
        assert (rocks(fleet, "a"), problems(fleet, "a")) == ([1], [])


async def test_rock_that_was_reported_once_stays_for_its_ttl_while_the_names_collide():
    async with robots() as fleet:
        await report(fleet, "b", 50)
        await report(fleet, "a", 1, ttl_s=10)
        for _ in range(9):
            await report(fleet, "b", 50, 1)
            assert rocks(fleet, "a") == [1, 50]
        await report(fleet, "b", 50, 2)
        assert rocks(fleet, "a") == [50]


@pytest.mark.parametrize("other", [{"kind": "cone"}, {"frame": "yard"}])
async def test_report_of_another_class_or_frame_hides_nothing(other):
    async with robots() as fleet:
        await report(fleet, "a", 1)
        await report(fleet, "b", 1, **other)
        assert rocks(fleet, "a") == [1]


@pytest.mark.parametrize(("x_m", "at_first"), [(1.6, [1]), (5, [1, 5])])
async def test_object_that_has_moved_leaves_its_place_once_the_own_report_is_old(x_m, at_first):
    async with robots() as fleet:
        await report(fleet, "a", 1)
        await report(fleet, "b", x_m, 2.5)
        assert rocks(fleet, "a") == at_first
        assert [each.x_m for each in fleet.device("a").world.snapshot().objects.values()] == [x_m]
        await stand(fleet, 0.6, **POSES)
        assert (rocks(fleet, "a"), problems(fleet, "a")) == ([x_m], [])


async def test_fast_object_that_both_follow_is_no_collision():
    async with robots() as fleet:
        for step in range(1, 41):
            await report(fleet, "ab"[step % 2], 2 * step)
        await stand(fleet, 3, **POSES)
        assert (rocks(fleet, "a"), rocks(fleet, "b"), problems(fleet, "b")) == ([80], [80], [])


async def test_removal_ends_an_own_report_that_was_kept():
    async with robots() as fleet:
        for name, x_m in ("b", 50), ("a", 1), ("b", 50):
            await report(fleet, name, x_m)
        await fleet.device("b").publish("local/flockmq/obstacle/rock-1/remove", "")
        await stand(fleet, 0.1, **POSES)
        assert rocks(fleet, "a") == []
