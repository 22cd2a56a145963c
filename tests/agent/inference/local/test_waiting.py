"""A model that waits for an input, or gets one with something left out, says so."""

import asyncio
import time

import msgspec
import pytest

from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_agent.core.reports.fields import DeviceReport
from tests.agent.inference.local.rig import PATH, Rig, fields, model

pytestmark = pytest.mark.virtual_time


async def reasons_after(rig, seconds):
    """Check the status once a second, and return why the model gives no results in the end."""
    problems = ProblemList()
    for _ in range(seconds + 1):
        report = msgspec.convert(
            {"device": "pi", "incarnation": 1, "uptime_s": 60} | rig.own.report(), DeviceReport
        )
        listed = problems.update(own_problems(report, {}), time.monotonic())
        await asyncio.sleep(1)
    return " ".join(each.why for each in listed if each.about == "results")


@pytest.mark.parametrize(
    "source",
    [PATH, "min(sensor/+/s/x)", "max(table/t/+/x)", "table/t/k/x", "setting/speed", "retained/goal",
     "floor/map/nearest.distance_m", {"last": 1, "of": PATH}],
)  # fmt: skip
async def test_input_that_never_comes_is_reported_after_20_s(source):
    async with Rig(fields(source)) as rig:
        assert not await reasons_after(rig, 18)
        assert "inputs.x" in await reasons_after(rig, 21)


async def test_stale_input_is_reported_after_a_single_reading_of_another_input():
    async with Rig(fields([PATH, "sensor/pi/t/x"]), model((1, 2))) as rig:
        rig.deliver(rig.reading(1, name="t"), rig.reading(1))
        await asyncio.sleep(11)
        assert not await rig.send(1)
        assert "sensor/pi/t/x is older" in await reasons_after(rig, 21)
        rig.deliver(rig.reading(1, name="t"), rig.reading(1))
        assert not await reasons_after(rig, 21)


@pytest.mark.parametrize("source", [PATH, {"last": 1, "of": PATH}])
@pytest.mark.parametrize(("interval_s", "quiet_s"), [(1, 18), (60, 170)])
async def test_only_input_is_named_when_its_regular_readings_stop(source, interval_s, quiet_s):
    async with Rig(fields(source)) as rig:
        for _ in range(10):
            await asyncio.sleep(interval_s)
            assert not rig.problems
            await rig.send(1)
        await asyncio.sleep(quiet_s)
        assert not rig.problems
        await asyncio.sleep(3 + interval_s)
        (problem,) = rig.problems.values()
        assert PATH in problem.why
        await rig.send(1)
        assert not rig.problems


async def test_input_that_comes_only_now_and_then_may_pause():
    async with Rig(fields(PATH)) as rig:
        for pause_s in [1, 1, 300, 2, 40] * 4:
            await rig.send(1)
            await asyncio.sleep(pause_s)
            assert not rig.problems


@pytest.mark.parametrize("window", [{"last": 3}, {"last": 3, "every_s": 1}, {"samples": 3}])
async def test_window_whose_sensor_stops_before_it_is_full_is_reported(window):
    async with Rig(fields(window | {"of": PATH}), model((1, 3))) as rig:
        await rig.send(1)
        assert f"waits for more readings of {PATH}" in await reasons_after(rig, 33)
        for _ in range(4):
            await rig.send(1)
            await asyncio.sleep(1)
        assert not await reasons_after(rig, 40)


async def test_function_that_leaves_out_a_reading_names_it_and_the_key():
    async with Rig(fields("mean(sensor/+/+/x)")) as rig:
        rig.deliver(rig.reading(28, name="slow"))
        assert not rig.problems
        await asyncio.sleep(11)
        assert await rig.send(20) == [20]
        (problem,) = rig.problems.values()
        assert problem.why.endswith(": pi/slow")
        assert "state_age_max_ms in [model]" in problem.do
