"""A report that says nothing new stays on its device, and nobody ends up with a wrong map because of that."""

import asyncio
import json
import time
from random import Random

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import DEFERRED_REPORT_MS
from flockmq_agent.contract.messages import encode
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_broker.api.node import LOGICAL_BITS
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.reports import REPORT, rock, set_clock, shown
from tests.agent.operations.swarm import LOCAL, merged, swarm
from tests.agent.world.world_inputs import WALL_MS, clock, delivered

pytestmark = pytest.mark.virtual_time


def report(fleet, name, x=1, *, shared=True, **more):
    payload = rock(60, x, shared=shared, **more)
    fleet.device(name).node.ingress.client_publish(REPORT, payload, 0, retained=False)


async def repeat(report, seconds, period_s=0.25):
    """Report again and again, and return the time of the last report."""
    for _ in range(round(seconds / period_s)):
        await asyncio.sleep(period_s)
        report()
    return time.monotonic()


@pytest.mark.parametrize(("ttl_s", "events"), [(1, 40), (2, 14), (5, 5), (60, 5)])
@pytest.mark.parametrize("shared", [False, True])
async def test_unchanged_obstacle_stays_with_few_events_and_ends_with_its_last_report(
    ttl_s, events, shared
):
    async with OneDevice() as device:

        def is_shown():
            device.world.expire_until(time.monotonic_ns())
            return bool(device.world.snapshot().obstacles)

        def check_and_report():
            assert is_shown() or not device.published
            device.on_message(REPORT, rock(ttl_s, shared=shared))

        last_s = await repeat(check_and_report, 10)
        assert len(device.published) <= events
        await asyncio.sleep(ttl_s - 0.01)
        assert is_shown()
        await asyncio.sleep(last_s + ttl_s + 0.01 - time.monotonic())
        assert not is_shown()
        # No event outlives its report, so the obstacle ends in time even if the device has died.
        assert all(json.loads(each.payload)["ttl_ms"] <= 1_000 * ttl_s for each in device.published)


@pytest.mark.parametrize(
    "change", [{"x": 3.21}, {"kind": "pit"}, {"ttl_s": 6}, {"ttl_s": 4}, {"colour": "red"}]
)
async def test_changed_report_is_published_at_once_and_replaces_a_deferred_one(change):
    async with OneDevice() as device:
        for payload in rock(), rock(), rock(**change):
            device.on_message(REPORT, payload)
        assert len(device.published) == 2
        await asyncio.sleep(3)
        assert len(device.published) == 2


async def test_acknowledged_report_is_never_deferred():
    async with OneDevice() as device:
        for _ in range(3):
            device.on_message(REPORT, rock(), is_awaited=True)
        assert len(device.published) == 3


async def test_removal_ends_a_deferred_report():
    async with OneDevice() as device:
        await repeat(lambda: device.on_message(REPORT, rock()), 1)
        device.on_message(LOCAL + "obstacle/r/remove", b"")
        await asyncio.sleep(4)
        assert (len(device.published), device.newest.state) == (2, "gone")


async def test_deferred_report_outlasts_a_full_mesh_and_is_published_at_a_stop():
    async with OneDevice() as device:
        await repeat(lambda: device.on_message(REPORT, rock()), 1)
        device.is_full = True
        await asyncio.sleep(DEFERRED_REPORT_MS / 1_000)
        device.is_full = False
        await asyncio.sleep(1)
        assert len(device.published) == 2
        device.on_message(REPORT, rock(x=4))
        device.on_message(REPORT, rock(x=4))
        await device.part.writers["obstacle"].stop()
        assert len(device.published) == 4


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
async def test_deferred_report_keeps_its_time(shared):
    async with swarm("a", "b", floor={}) as fleet:
        last_s = await repeat(lambda: report(fleet, "a", shared=shared), 1)
        await asyncio.sleep(3)
        reported_ns, _ = fleet.device("b").world.floor_state.last_reported["map"]
        assert reported_ns / 1e9 == pytest.approx(last_s, abs=0.05)


@pytest.mark.slow
async def test_unchanged_report_moves_a_shared_obstacle_back_at_once():
    async with swarm("a", "b") as fleet:
        for name, x in ("a", 1), ("b", 2), ("a", 1):
            report(fleet, name, x)
            assert [each["x_m"] for each in await merged(fleet, "b", "obstacles")] == [x]


@pytest.mark.slow
async def test_repeated_report_does_not_undo_a_later_move_by_a_slow_clock(monkeypatch):
    now_ms = LocalDevice.now_ms
    monkeypatch.setattr(
        LocalDevice, "now_ms", lambda here: now_ms(here) - 5_000 * (here.device == "b")
    )
    async with swarm("a", "b") as fleet:
        for name, x in ("a", 1), ("a", 1), ("b", 2):
            report(fleet, name, x)
            await asyncio.sleep(0.4)
        await asyncio.sleep(DEFERRED_REPORT_MS / 1_000)
        assert [each["x_m"] for each in await merged(fleet, "b", "obstacles")] == [2]


@pytest.mark.parametrize("shared", [False, True])
async def test_noisy_reports_reach_the_own_map_at_once_and_the_mesh_once_a_second(shared):
    noise = Random(1)
    async with OneDevice() as device:
        for _ in range(100):
            x = round(noise.gauss(3, 0.03), 3)
            device.on_message(REPORT, rock(x=x, shared=shared))
            await asyncio.sleep(0.1)
            assert [each.x_m for each in device.world.snapshot().objects.values()] == [x]
        assert 10 <= len(device.published) <= 12
        await asyncio.sleep(0.9)
        assert device.newest.x_m == x


async def test_own_map_follows_a_report_back_to_the_published_place():
    async with OneDevice() as device:
        for x in 3, 3.1, 3:
            device.on_message(REPORT, rock(x=x))
            await asyncio.sleep(0.1)
        assert len(device.published) == 1
        assert [each.x_m for each in device.world.snapshot().objects.values()] == [3]


async def test_own_event_does_not_replace_a_newer_report_of_the_same_turn():
    async with OneDevice() as device:
        for x in 3, 3.1:
            device.on_message(REPORT, rock(x=x))
        await asyncio.sleep(0.1)
        assert [each.x_m for each in device.world.snapshot().objects.values()] == [3.1]


async def test_small_moves_add_up():
    async with OneDevice() as device:
        for step in range(10):
            device.on_message(REPORT, rock(x=(x := 0.15 * step)))
            assert x - device.newest.x_m <= 0.2
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("kind", ["person", "robot"])
async def test_every_move_of_a_person_or_a_robot_is_published_at_once(kind):
    async with OneDevice() as device:
        for x in 3, 3.01:
            device.on_message(REPORT, rock(x=x, kind=kind))
            assert device.newest.x_m == x


async def test_recorder_gets_every_move_that_the_own_model_gets():
    async with OneDevice() as device:
        device.node.demand.has_client_subscribers = "flock/v1/town/obstacle/a/r".__eq__
        for x in 3, 3.01, 3.01:
            device.on_message(REPORT, rock(x=x))
        assert (len(device.published), device.newest.x_m) == (2, 3.01)


@pytest.mark.slow
async def test_small_move_across_the_edge_of_a_zone_is_published_at_once():
    async with swarm(
        "a", "b", floor={"zones": {"press": [[3, 0], [5, 0], [5, 3], [3, 3]]}}
    ) as fleet:
        for x, known in (2.95, 2.95), (3.05, 3.05), (3.1, 3.05), (2.95, 2.95):
            report(fleet, "a", x)
            assert [each["x_m"] for each in await merged(fleet, "b", "obstacles")] == [known]


async def test_report_with_a_corrected_date_is_the_newest_one():
    async with OneDevice() as device:
        device.node.clock_state.may_lag = True
        device.node.clock_state.redate = lambda *_: (WALL_MS + 60_000) << LOGICAL_BITS
        for x in 3, 3.15:
            device.on_message(REPORT, rock(x=x, shared=True))
            await asyncio.sleep(0.2)
        rival = replace(device.newest, at_ms=WALL_MS + 30_000, x_m=9, reported_by="b")
        device.deliver(delivered("b", clock(999), "flock/v1/town/obstacle/b/r", encode(rival)))
        event = device.newest
        assert (event.at_ms, event.x_m, event.ttl_ms) == (WALL_MS + 60_000, 3.15, 4_800)


async def test_deferred_report_shares_the_turn_of_a_move():
    async with OneDevice() as device:
        for step in range(6):
            device.on_message(LOCAL + "obstacle/m/report", rock(x=step))
            await asyncio.sleep(0.01)
            device.on_message(REPORT, rock())
            await asyncio.sleep(0.44)
        assert len(device.published) == 8
        assert len({each.published_ns for each in device.published}) == 7


async def test_report_that_has_waited_is_renewed_well_before_its_shorter_lifetime_ends():
    async with OneDevice() as device:
        for pause_s in 0.01, 1.1, 0.3:
            device.on_message(REPORT, rock(2))
            await asyncio.sleep(pause_s)
        assert len(device.published) == 3


async def test_steady_reports_are_published_as_they_arrive():
    async with OneDevice() as device:
        steps_ns = []

        def step():
            steps_ns.append(time.monotonic_ns())
            device.on_message(REPORT, rock(shared=True))

        await repeat(step, 10, period_s=0.45)
        assert len(device.published) == 5
        assert {each.published_ns for each in device.published} <= set(steps_ns)


@pytest.mark.slow
async def test_other_fields_than_those_on_the_map_are_news():
    async with swarm("a", "b") as fleet:
        for name, colour in ("a", "red"), ("b", "blue"), ("a", "red"):
            report(fleet, name, colour=colour)
            assert [each["colour"] for each in await merged(fleet, "b", "obstacles")] == [colour]


@pytest.mark.slow
async def test_decisions_keep_a_deferred_report_for_as_long_as_a_published_one():
    async with swarm("a", "b", floor={}) as fleet:
        await repeat(lambda: report(fleet, "a"), 2)
        await asyncio.sleep(0.1)
        report(fleet, "b", 5)
        own = fleet.device("a").world
        for seconds, places in (0.2, [1, 5]), (2.5, [1, 5]), (0.4, [5]):
            await asyncio.sleep(seconds)
            own.expire_until(time.monotonic_ns())
            assert sorted(each.object.x_m for each in own.floor("map").cautious) == places


@pytest.mark.parametrize("ahead_s", [-30, 0, 30])
@pytest.mark.parametrize("is_sighting_later", [False, True])
@pytest.mark.slow
@pytest.mark.long_cases
async def test_later_of_a_deferred_sighting_and_a_removal_wins_after_a_split(
    monkeypatch, ahead_s, is_sighting_later
):
    async with swarm(*"abc", floor={}) as fleet:
        set_clock(monkeypatch, fleet, "b", ahead_s)
        await repeat(lambda: report(fleet, "a"), 2)
        fleet.cut("a")
        await repeat(lambda: report(fleet, "a"), 3)
        await asyncio.sleep(2)
        await fleet.device("b").remove_obstacle("r")
        await repeat(lambda: report(fleet, "a"), 1.5 * is_sighting_later)
        await fleet.heal()
        assert await shown(fleet) == [[1] * is_sighting_later] * 3


@pytest.mark.slow
async def test_obstacle_that_is_still_seen_returns_with_its_first_report_after_a_removal():
    async with swarm(*"abc", floor={}) as fleet:
        await repeat(lambda: report(fleet, "a"), 1)
        await fleet.device("b").remove_obstacle("r")
        assert await merged(fleet, "c", "obstacles") == []
        report(fleet, "a")
        assert len(await merged(fleet, "c", "obstacles")) == 1
