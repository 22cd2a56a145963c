"""`requires` in `[model]`: a blind rover gets no results, although its neighbour sees."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.payloads.problem import BAD
from flockmq_agent.core.parts.events import NoResultEvent, ResultEvent, StopEvent
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.world.state.own_programs import RESTARTING
from tests.agent.inference.local.rig import Features, Rig, fields, model
from tests.agent.world.floor_messages import HALL, layout, scan, thing
from tests.agent.world.world_inputs import resources

pytestmark = pytest.mark.virtual_time

SEES = {}
OFF = None
BLIND = {"covers": None, "is_partial": True}
WRONG_KINDS = {"covers": replace(HALL, kinds=("cat",))}


def rover(requires=("{device}/front",), **keys):
    rig = Rig(fields("floor/hall/nearest.person.distance_m"), requires=requires, **keys)
    rig.deliver(layout("pi", (0, 0, 0)))
    return rig


def now(message):
    return replace(message, published_ns=time.monotonic_ns())


async def drive(rig, camera, period_s=0.5, ttl_ms=2_500):
    """Return the distances that the model gives during ten scans of a neighbour, and of the own camera."""
    before = len(rig.published)
    for _ in range(10):
        if camera is not OFF:
            rig.deliver(
                now(scan(thing(1, 2, 0), device="pi", sensor="front", ttl_ms=ttl_ms, **camera))
            )
        rig.deliver(now(scan(thing(2, 40, 0), device="neighbour", ttl_ms=ttl_ms)))
        await asyncio.sleep(period_s)
    return {result["forecast"][0] for result in rig.published[before:]}


@pytest.mark.parametrize("queue", [None, 8])
@pytest.mark.parametrize(
    ("camera", "why"),
    [
        (OFF, "no scan has come from pi/front for 2500 ms"),
        (BLIND, "pi/front cannot see"),
        (WRONG_KINDS, "pi/front detects no person"),
    ],
)
async def test_results_stop_with_the_camera_and_resume_with_it(camera, why, queue):
    async with rover(queue=queue) as rig:
        assert await drive(rig, SEES) == {2}
        assert await drive(rig, camera) <= {2}, "the person never vanishes from a result"
        assert not await drive(rig, camera)
        problems = own_problems(DeviceReport("pi", 1, 10, worker=rig.status), {})
        assert [(each.level, why in each.why) for each in problems] == [(BAD, True)]
        assert await drive(rig, SEES) == {2}
        assert not rig.status.problem


async def test_camera_is_required_from_the_first_start():
    async with rover() as rig:
        assert not await drive(rig, OFF)
        assert "from pi/front since the start" in rig.status.problem


async def test_only_a_camera_whose_readings_go_on_is_called_uncalibrated():
    async with rover() as rig:
        rig.deliver(now(resources("pi", cameras=("front",))), now(rig.reading(1, name="front")))
        assert not await drive(rig, OFF, period_s=0.1)
        assert "is not on the floor" in rig.status.problem
        assert not await drive(rig, OFF, period_s=2)
        assert "has come from pi/front" in rig.status.problem


@pytest.mark.parametrize("sensor", ["front", "sensor"])
async def test_scans_of_another_devices_camera_do_not_count_while_it_is_blind(sensor):
    async with rover(requires=("gate",)) as rig:
        for blind in {sensor: "silent"}, {}:
            rig.deliver(now(scan(thing(1, 2, 0), device="gate", sensor=sensor)))
            rig.deliver(now(resources("gate", blind=blind)))
            await asyncio.sleep(0.3)
            assert rig.emitted(StopEvent)[-1].why.endswith("is silent") == bool(blind)


async def test_stops_that_are_short_but_frequent_are_a_problem():
    async with rover() as rig:
        for stops in range(1, 7):  # the first is the wait at the start
            await drive(rig, SEES, period_s=0.1)
            assert ("keeps losing its results" in str(rig.problems)) == (stops >= 5)
            await drive(rig, BLIND, period_s=0.1)
        assert "pi/front cannot see" in str(rig.problems)
        await drive(rig, SEES, period_s=2)
        assert not rig.problems


async def test_file_without_the_key_keeps_its_results():
    async with rover(requires=()) as rig:
        assert await drive(rig, OFF) == {40}


async def test_slow_camera_causes_no_pause():
    async with rover() as rig:
        assert await drive(rig, SEES, period_s=3, ttl_ms=9_000) == {2}
        assert rig.status.failed == 0


async def test_commands_learn_that_the_result_lacks_its_camera():
    async with rover() as rig:
        rig.own.inputs.drives_commands = True
        assert not await drive(rig, OFF)
        assert {"pi/front" in event.lacks for event in rig.emitted(ResultEvent)} == {True}


async def test_required_reading_counts_for_the_age_limit_and_nan_renews_nothing():
    async with Rig(requires=("pi/cliff",), state_age_max_ms=1_000) as rig:
        assert await rig.send(1) == []
        rig.deliver(now(rig.reading(0.2, name="cliff")))
        assert await rig.send(2) == [2]
        await asyncio.sleep(1)
        rig.deliver(now(replace(rig.reading(0, name="cliff"), payload=b'{"x": NaN, "t": 1}')))
        assert await rig.send(3) == []
        assert "pi/cliff has NaN" in rig.status.problem


async def test_python_features_need_the_required_observer_too():
    async with Rig(Features(), model((1, 2)), requires=("camera",)) as rig:
        assert await rig.observe(1) == []
        rig.deliver(now(scan()))
        assert await rig.observe(2) == [2]


async def test_agents_are_told_when_a_required_reading_expires_between_two_runs():
    async with Rig(requires=("pi/cliff",), state_age_max_ms=1_000) as rig:
        rig.deliver(now(rig.reading(0.2, name="cliff")))
        assert await rig.send(2) == [2]
        assert rig.emitted(StopEvent)[-1] == StopEvent("model", "")
        await asyncio.sleep(1.3)
        assert "pi/cliff" in rig.emitted(StopEvent)[-1].why


async def test_stop_for_another_cause_ends_the_results_and_is_no_fault_of_the_model():
    async with Rig() as rig:
        assert await rig.send(1) == [1]
        rig.own.requirements.hear_stop(StopEvent("operator", "lunch"))
        assert rig.emitted(NoResultEvent) == [NoResultEvent("lunch")]
        assert await rig.send(2) == await rig.send(3) == []
        status = rig.status
        assert (status.inferences, status.withheld, status.failed) == (3, 2, 0)
        assert not (status.problem or status.last_failure or status.unanswered)
        assert rig.follower.inputs.results() == (1, 2)
        rig.own.requirements.hear_stop(StopEvent("operator", ""))
        assert await rig.send(4) == [4]


async def test_result_is_withheld_if_a_stop_comes_while_the_worker_computes():
    async with Rig() as rig:
        rig.worker.takes_s = 0.05
        await rig.send(1)
        rig.own.requirements.hear_stop(StopEvent("start", "it was frozen"))
        await asyncio.sleep(0.1)
        assert not rig.published
        assert [result.lacks for result in rig.emitted(ResultEvent)] == ["it was frozen"]


async def test_device_that_would_publish_the_result_is_not_asked_during_a_stop():
    rig = Rig()
    rig.own.run_through(lambda own, *_: own, is_split=False, is_published_elsewhere=True)
    async with rig:
        rig.own.requirements.hear_stop(StopEvent("operator", "lunch"))
        await rig.send(1)
        assert (rig.status.inferences, rig.status.withheld, rig.status.failed) == (0, 1, 0)


async def test_announced_restart_of_the_agent_stops_the_rover_without_an_alarm(caplog):
    async with rover() as rig:
        await drive(rig, SEES, period_s=0.1)
        caplog.clear()
        for _ in range(6):
            rig.world.own_programs.note_restart(time.monotonic_ns())
            await drive(rig, BLIND, period_s=0.1)
            assert rig.emitted(StopEvent)[-1].why == RESTARTING
            await drive(rig, SEES, period_s=0.1)
        assert "keeps losing" not in str(rig.problems) and "gives no result" not in caplog.text
        await drive(rig, BLIND)
        assert "pi/front cannot see" in rig.emitted(StopEvent)[-1].why
