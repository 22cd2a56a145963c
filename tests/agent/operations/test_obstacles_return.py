"""A returning device goes from its old picture to the present one, and obstacles outlast a restart of all devices."""

import asyncio
import json

import pytest

from flockmq.testing import LocalFleet, run

pytestmark = pytest.mark.slow

SITE = "flock/v1/home"
ROVER = {
    "device": "r2",
    "floor": {"pose": "pose"},
    "rule": [{"name": "near", "when": "floor/map/nearest.person.distance_m", "below": 2}],
}


def picture(device):
    return {name: each.event.y_m for (_, name), each in device.world.snapshot().obstacles.items()}


def watch(device):
    """Return the obstacle events that a subscriber gets, and all that the world has shown after any of them."""
    events, shown = [], set()

    def on_events(batch):
        events.extend(each.payload for each in batch if not each.rebuild)
        shown.update(picture(device).items())

    device.node.subscribe(on_events, prefixes=(f"{SITE}/obstacle/",), waits_for_disk=False)
    return events, shown


async def stand_still(device):
    while True:
        await device.publish(f"{SITE}/sensor/r2/pose", {"x_m": 0, "y_m": 0, "heading_rad": 0})
        await asyncio.sleep(0.1)


async def follow_carts(scout, steps, *, has_person=False):
    for step in range(steps):
        for number in range(5):
            await scout.report_obstacle(f"cart-{number}", "cart", 20 + number, step)
        if has_person:
            await scout.report_obstacle("walker", "person", 1, step % 10 / 10)
        await asyncio.sleep(0.1)


async def restart(fleet, *names):
    for name in names:
        await fleet.kill(name)
    for name in names:
        await fleet.restart(name)


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True], ids=["out of range", "switched off"])
def test_returning_rover_shows_only_the_present_and_its_subscribers_get_every_event(restarts):
    async def trial():
        async with LocalFleet() as fleet:
            scout = await fleet.add_device({"device": "r1"})
            await fleet.add_device(ROVER)
            fleet.run("r2", stand_still)
            await follow_carts(scout, 10)
            fleet.cut("r2")
            await asyncio.sleep(5)
            published, _ = watch(scout)
            await scout.report_obstacle("hole", "hole", 9, 9)
            await follow_carts(scout, 40, has_person=True)
            await scout.remove_obstacle("walker")
            await asyncio.sleep(10)
            if restarts:
                await restart(fleet, "r2")
                await asyncio.sleep(15)  # rules wait after a start
            received, shown = watch(rover := fleet.device("r2"))
            await fleet.heal()
            await asyncio.sleep(1)
            assert shown == set(picture(scout).items())
            assert received == published
            assert not rover.world.snapshot().alerts

            await follow_carts(scout, 10, has_person=True)
            assert rover.world.snapshot().alerts

    run(trial())


def test_rover_that_restarts_beside_an_absent_companion_gets_their_old_picture_and_then_the_present():
    async def trial():
        async with LocalFleet() as fleet:
            scout, *_ = [await fleet.add_device({"device": name}) for name in ("r1", "r2", "r3")]
            await follow_carts(scout, 3, has_person=True)
            old = picture(scout)
            fleet.cut("r1")
            await asyncio.sleep(5)
            await follow_carts(scout, 10, has_person=True)
            await scout.remove_obstacle("walker")
            await restart(fleet, "r2")
            await asyncio.sleep(3)
            assert picture(fleet.device("r2")) == old
            _, shown = watch(fleet.device("r2"))
            await fleet.heal()
            assert shown == set(picture(scout).items())

    run(trial())


@pytest.mark.long
def test_no_obstacle_returns_when_more_have_ended_than_a_world_remembers():
    async def trial():
        async with LocalFleet() as fleet:
            scout, rover = [await fleet.add_device({"device": name}) for name in ("r1", "r2")]
            fleet.cut("r2")
            await asyncio.sleep(5)
            for number in range(800):
                await scout.report_obstacle(f"walker-{number}", "person", 1, 1)
                await scout.remove_obstacle(f"walker-{number}")
            await asyncio.sleep(5)
            received, shown = watch(rover)
            await fleet.heal()
            await asyncio.sleep(1)
            assert (len(received), shown) == (1_600, set())

    run(trial())


@pytest.mark.long
def test_obstacles_and_removals_are_stored_however_often_others_move():
    sensed = {
        "kind": "rock", "state": "present", "approach": "", "distance_m": 0, "version": 1, "at_ms": 0,
        "ttl_ms": 100_000, "x_m": 5, "y_m": 2,
    }  # fmt: skip

    async def trial():
        async with LocalFleet() as fleet:
            scout, *_ = [await fleet.add_device({"device": name}) for name in ("r1", "r2", "r3")]
            await scout.report_obstacle("hole", "hole", 3, 1, ttl_s=3_600)
            await scout.report_obstacle("crate", "crate", 4, 4, ttl_s=3_600)
            await scout.publish(f"{SITE}/obstacle/r1/rock", json.dumps(sensed))
            await asyncio.sleep(1)
            fleet.cut("r3")
            await scout.remove_obstacle("crate")
            await follow_carts(scout, 300)
            await asyncio.sleep(3)
            before = picture(scout)
            assert before.keys() & {"hole", "crate", "rock"} == {"hole", "rock"}

            await restart(fleet, "r1", "r2")
            await fleet.heal()
            await asyncio.sleep(5)
            assert [picture(fleet.device(each)) for each in ("r1", "r2", "r3")] == [before] * 3

            await fleet.device("r1").remove_obstacle("hole")
            await restart(fleet, "r1", "r2")
            await asyncio.sleep(70)
            assert picture(fleet.device("r1")) == picture(fleet.device("r2")) == {}

    run(trial())
