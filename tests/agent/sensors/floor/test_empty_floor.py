"""A floor is empty only while something lives that could report to it, and no frame hides an obstacle in silence."""

import asyncio
import time

import pytest

from flockmq.testing import LocalFleet

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow_cases]

CLEAR = {
    "name": "clear",
    "when": "floor/map/nearest.person.distance_m",
    "above": 3,
    "publish": [{"topic": "press", "on": "START", "retain": True}],
}


def add_press(fleet, **floor):
    return fleet.add_device(
        {"device": "press", "rule": [CLEAR], "floor": {"pose": [0, 0, 0], **floor}}
    )


def waits_for(press):
    return press.report()["rules"]["clear"]["problem"]


def problems(device):
    return " ".join(f"{each['what']}: {each['why']}" for each in device.report()["problems"])


async def beating(device):
    while True:
        await device.heartbeat("driver")
        await asyncio.sleep(1)


@pytest.mark.slow
async def test_board_that_has_never_had_a_camera_starts_no_press_and_says_why():
    async with LocalFleet() as fleet:
        press = await add_press(fleet)
        await asyncio.sleep(90)
        assert press.node.retained_value("press") is None
        assert "no agent sends heartbeats" in problems(press)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("own", "others", "starts"),
    [
        ({}, None, True),
        ({}, {}, True),
        ({}, {"frame": "yard"}, False),
        ({"needs_scans": True}, {}, False),
        ({"observers": {"camera": {}}}, {}, False),
        ({"observers": {"camera": {}}, "needs_scans": False}, {}, True),
    ],
)
async def test_living_agent_of_the_same_frame_shows_that_the_floor_is_empty(own, others, starts):
    async with LocalFleet() as fleet:
        press = await add_press(fleet, **own)
        await fleet.add_device({"device": "rover"} | ({} if others is None else {"floor": others}))
        fleet.run("rover", beating)
        await asyncio.sleep(20)
        assert (press.node.retained_value("press") == b"START") == starts
        assert bool(waits_for(press)) != starts


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("end", ["silence", "goodbye", "kill", "cut"])
async def test_floor_is_unknown_again_when_its_agent_has_ended(end):
    async with LocalFleet() as fleet:
        press, rover = await add_press(fleet), await fleet.add_device({"device": "rover"})
        await asyncio.sleep(15)
        await rover.heartbeat("driver", timeout_s=5 if end == "silence" else 600)
        await asyncio.sleep(0.5)
        assert not waits_for(press)
        if end == "goodbye":
            await rover.goodbye("driver")
        elif end == "kill":
            await fleet.kill("rover")
        elif end == "cut":
            fleet.cut("rover")
        await asyncio.sleep(15)
        assert "no agent sends heartbeats" in waits_for(press)


@pytest.mark.slow
@pytest.mark.parametrize("is_removed", [True, False])
async def test_report_counts_like_a_heartbeat_and_its_expiry_does_not(is_removed):
    async with LocalFleet() as fleet:
        press = await add_press(fleet)
        await press.report_obstacle("p", "person", 1, 0, ttl_s=20)
        await asyncio.sleep(15)
        if is_removed:
            await press.remove_obstacle("p")
        await asyncio.sleep(15)
        assert (press.node.retained_value("press") == b"START") == is_removed
        assert "no agent sends heartbeats" in waits_for(press)


@pytest.mark.slow
@pytest.mark.parametrize(("floor", "starts"), [({}, False), ({"needs_scans": False}, True)])
async def test_heartbeats_do_not_hide_a_failed_camera(floor, starts):
    async with LocalFleet() as fleet:
        press = await add_press(fleet, **floor)
        for _ in range(10):
            await press.publish("local/flockmq/scan/camera", [])
            await asyncio.sleep(0.2)
        await fleet.restart("press")
        press = fleet.device("press")
        await press.heartbeat("driver", timeout_s=600)
        await asyncio.sleep(60)
        assert (press.node.retained_value("press") == b"START") == starts
        assert ("needs_scans = false" in waits_for(press)) != starts


@pytest.mark.long
@pytest.mark.parametrize(
    ("frame", "others", "is_named"),
    [
        ("/map", None, True),
        ("Map", {}, True),
        ("map", None, False),
        ("yard", {"frame": "yard"}, False),
    ],
)
async def test_short_lived_event_in_a_frame_that_no_floor_has_is_named(frame, others, is_named):
    """Release 0.9.0 turns its agents' reports into such events, too."""
    event = {"kind": "person", "state": "present", "approach": "", "distance_m": 0, "version": 1}
    event |= {"x_m": 1, "y_m": 0, "frame": frame, "ttl_ms": 500}
    async with LocalFleet() as fleet:
        press = await add_press(fleet)
        rover = await fleet.add_device(
            {"device": "r"} | ({} if others is None else {"floor": others})
        )
        await rover.report_obstacle("rock", "rock", 9, 0, ttl_s=600, frame="map")
        await rover.publish(
            "flock/v1/home/obstacle/r/p", event | {"at_ms": int(time.time() * 1000)}
        )
        await asyncio.sleep(20)
        missed = f'"{frame}" are missed, since no [floor] has that frame: they are reported by r'
        assert (missed in problems(press)) == is_named
        await asyncio.sleep(300)
        assert "are missed" not in problems(press)
