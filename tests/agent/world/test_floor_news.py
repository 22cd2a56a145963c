"""Which changes of the floor cause a decision at once."""

import asyncio

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.world.decision.basis import FloorBasis
from flockmq_agent.world.floor.ground import Need, Required, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.values.floor_news import FloorNews
from flockmq_agent.world.values.floor_trigger import RENEW_AHEAD_NS, FloorTrigger
from flockmq_agent.world.values.floor_values import FloorMoment
from tests.agent.world.floor.reports import FRAME, NOW_NS, landmark, layout, report, track, world_of

MS = 1_000_000
PEOPLE = Need("", Sector(), frozenset(["person"]))
WALKER = track("1-a", 3.9, 0, velocity=(1, 0))
ON_COURSE = replace(WALKER, position=(4.15, 0))
PRESS = ((4, -1), (6, -1), (6, 1), (4, 1))


def scan(x_m, *tracks, at=250, **fields):
    covers = Coverage(((x_m - 9, -9), (x_m + 9, -9), (x_m + 9, 9), (x_m - 9, 9)))
    return report(f"at-{x_m}", *tracks, covers=covers, at=at, made_ns=NOW_NS + at * MS, **fields)


def pose(*place, at=1):
    return report("reader", sensor=POSE_REPORT, pose=place, at=at)


def is_news(*messages, need=PEOPLE, **required):
    world = world_of(
        pose(0, 0, 0, at=0), layout(press=PRESS), scan(0, WALKER, at=0), scan(30, at=0)
    )
    world.floor_state.required = Required(**required)
    news = FloorNews(world, RENEW_AHEAD_NS)
    news.decided({need: FloorMoment(world.floors(), FRAME, "reader", NOW_NS)})
    world.apply_batch(messages, NOW_NS)
    return news.take()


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
def test_what_can_change_the_nearest_person_is_news(message):
    assert is_news(message)


def test_what_is_predicted_distant_or_of_another_kind_is_no_news():
    near = scan(0, ON_COURSE, track("2-a", 1, 0, "pallet"), track("3-a", 8, 0))
    far = scan(30, track("4-a", 30, 0), is_partial=True)

    assert not is_news(near, far, landmark("5-a", 1, 1), pose(0.1, 0, 0))


def test_distant_person_is_news_for_a_row_that_is_empty():
    assert is_news(scan(30, track("2-a", 30, 0)), need=PEOPLE._replace(rows=2))


def test_small_steps_add_up():
    steps = [scan(0, replace(WALKER, position=(3.9, 0.15 * n)), at=n) for n in (1, 2)]

    assert (is_news(steps[0]), is_news(*steps)) == (False, True)


def test_predicted_step_into_a_zone_is_news_and_so_is_a_landmark_in_it():
    zone = Need(FRAME, "press", frozenset())

    assert is_news(scan(0, ON_COURSE), need=zone)
    assert is_news(landmark("2-a", 5, 0), need=zone)


def test_scan_is_news_if_a_command_rests_on_one_that_will_soon_be_too_old():
    assert is_news(scan(0, ON_COURSE), age_ns=400 * MS)
    assert not is_news(scan(0, ON_COURSE), age_ns=500 * MS)
    assert not is_news(scan(30), age_ns=400 * MS)
    assert is_news(scan(30), age_ns=400 * MS, devices={"at-30"})
    assert is_news(scan(30), age_ns=400 * MS, range_m=25)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("hurried", "expected_ms"), [((), [30, 210]), (["speed"], [30, 120, 210])])
async def test_steady_decisions_follow_near_scans_and_no_distant_ones(hurried, expected_ms):
    world, decided_ms = world_of(layout("reader", (0, 0, 0)), scan(0, at=0), scan(30, at=0)), []

    def decide():
        decided_ms.append(at_ms)
        trigger.decided(FloorBasis(world.floors(), "reader", None, NOW_NS, [PEOPLE]))

    trigger = FloorTrigger(world, decide)
    world.floor_state.required.hurried.update(hurried)
    for at_ms in range(30, 600, 30):
        await asyncio.sleep(0.03)
        world.apply(scan(0 if at_ms < 300 else 30, at=at_ms), NOW_NS)
        trigger.hear()

    assert decided_ms == expected_ms


@pytest.mark.virtual_time
async def test_timer_quickens_at_once_for_a_command_in_a_hurry():
    world, decided_ms, loop = world_of(), [], asyncio.get_running_loop()
    began_s = loop.time()
    trigger = FloorTrigger(
        world, lambda: decided_ms.append(round((loop.time() - began_s) * 1e3, -1))
    )
    running = asyncio.create_task(trigger.run())
    await asyncio.sleep(0.45)
    world.floor_state.required.hurried.add("speed")
    await asyncio.sleep(0.2)
    running.cancel()

    assert decided_ms == [0, 200, 400, 500, 600]
