"""Which changes of the floor cause a decision at once."""

import asyncio
from itertools import pairwise

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.evidence.floor_changes import FloorChanges
from flockmq_agent.world.evidence.floor_schedule import RENEW_AHEAD_NS
from flockmq_agent.world.evidence.floor_trigger import FloorTrigger
from flockmq_agent.world.floor.ground import Need, Required, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.values.floor_values import FloorMoment
from tests.agent.world.floor.reports import FRAME, NOW_NS, landmark, layout, report, track, world_of

MS = 1_000_000
PEOPLE = Need("", Sector(), frozenset(["person"]))
WALKER = track("1-a", 3.9, 0, velocity=(1, 0))
ON_COURSE = replace(WALKER, position=(4.15, 0))
PRESS = ((4, -1), (6, -1), (6, 1), (4, 1))


def scan(x_m, *tracks, at=250, **fields):
    covers = Coverage(((x_m - 9, -9), (x_m + 9, -9), (x_m + 9, 9), (x_m - 9, 9)))
    return report(
        f"at-{x_m}", *tracks, covers=covers, at=at, published_ns=NOW_NS + at * MS, **fields
    )


def pose(*place, at=1):
    return report("reader", sensor=POSE_REPORT, pose=place, at=at)


def is_relevant(*messages, need=PEOPLE, **required):
    world = world_of(
        pose(0, 0, 0, at=0), layout(press=PRESS), scan(0, WALKER, at=0), scan(30, at=0)
    )
    world.floor_state.required = Required(**required)
    changes = FloorChanges(world, RENEW_AHEAD_NS)
    changes.decided({need: FloorMoment(world.floors(), FRAME, "reader", NOW_NS)})
    world.apply_batch(messages, NOW_NS)
    return changes.take()


@pytest.mark.parametrize(
    "message",
    [
        scan(0, ON_COURSE, track("2-a", 2, 0, state="new")),
        scan(30, track("2-a", 2, 0)),
        scan(0),
        scan(0, WALKER),
        scan(0, replace(ON_COURSE, detected_at=(3.5, 0))),
        scan(0, replace(ON_COURSE, velocity=(-1, 0))),
        scan(0, ON_COURSE, is_partial=True),
        scan(1),
        pose(0.5, 0, 0),
        pose(0, 0, 0.5),
    ],
)
def test_report_that_can_change_the_nearest_person_is_relevant(message):
    assert is_relevant(message)


def test_predicted_or_distant_tracks_and_other_kinds_are_not_relevant():
    near = scan(0, ON_COURSE, track("2-a", 1, 0, "pallet"), track("3-a", 8, 0))
    far = scan(30, track("4-a", 30, 0), is_partial=True)

    assert not is_relevant(near, far, landmark("5-a", 1, 1), pose(0.1, 0, 0))


def test_distant_person_is_a_relevant_change_if_an_input_row_is_empty():
    assert is_relevant(scan(30, track("2-a", 30, 0)), need=PEOPLE._replace(rows=2))


def test_small_deviations_add_up_to_a_relevant_change():
    steps = [scan(0, replace(WALKER, position=(3.9, 0.15 * n)), at=n) for n in (1, 2)]

    assert (is_relevant(steps[0]), is_relevant(*steps)) == (False, True)


def test_predicted_step_into_a_zone_is_relevant_and_so_is_a_landmark_in_it():
    zone = Need(FRAME, "press", frozenset())

    assert is_relevant(scan(0, ON_COURSE), need=zone)
    assert is_relevant(landmark("2-a", 5, 0), need=zone)


def test_scan_is_relevant_if_a_command_depends_on_one_that_will_soon_be_too_old():
    assert is_relevant(scan(0, ON_COURSE), age_ns=400 * MS)
    assert not is_relevant(scan(0, ON_COURSE), age_ns=500 * MS)
    assert not is_relevant(scan(30), age_ns=400 * MS)
    assert is_relevant(scan(30), age_ns=400 * MS, devices={"at-30"})
    assert is_relevant(scan(30), age_ns=400 * MS, range_m=25)


async def decisions_ms(scans_ms, x=0):
    """Return which scans of an observer at `x` cause a decision. The first is relevant."""
    world, decided_ms = world_of(layout("reader", (0, 0, 0)), scan(x, at=0)), []

    def decide():
        decided_ms.append(at_ms)
        trigger.decided(FloorBasis(world.floors(), "reader", None, NOW_NS, [PEOPLE]))

    trigger = FloorTrigger(world, decide)
    for before_ms, at_ms in pairwise([0, *scans_ms]):
        await asyncio.sleep((at_ms - before_ms) / 1e3)
        world.apply(scan(x, at=at_ms), NOW_NS)
        trigger.hear()
    return decided_ms


@pytest.mark.virtual_time
async def test_each_near_scan_triggers_a_decision_even_after_a_delayed_one():
    scans_ms = [100, 200, 340, 400, 500]
    assert await decisions_ms(scans_ms) == scans_ms


@pytest.mark.virtual_time
async def test_near_scans_trigger_decisions_at_most_ten_times_a_second():
    assert await decisions_ms(range(20, 600, 20)) == [20, 80, 180, 280, 380, 480, 580]


@pytest.mark.virtual_time
async def test_distant_scans_trigger_no_decision():
    assert await decisions_ms([100, 200, 300], x=30) == [100]


@pytest.mark.virtual_time
async def test_timer_decides_ten_times_a_second_without_scans():
    world, decided_ms, loop = world_of(), [], asyncio.get_running_loop()
    began_s = loop.time()
    trigger = FloorTrigger(
        world, lambda: decided_ms.append(round((loop.time() - began_s) * 1e3, -1))
    )
    running = asyncio.create_task(trigger.run())
    await asyncio.sleep(0.35)
    running.cancel()

    assert decided_ms == [0, 100, 200, 300]
