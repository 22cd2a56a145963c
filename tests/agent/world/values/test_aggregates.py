"""The functions of value paths: what they leave out, and how a wrong one is explained."""

import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.paths import ValuePathError, parse_path
from flockmq_agent.world.views.aggregates import RunningStatistics
from tests.agent.world.world_inputs import SITE, measurement, status

NUMBERS = st.lists(st.floats(-1e30, 1e30), min_size=1, max_size=20)


@given(NUMBERS, NUMBERS)
def test_values_that_have_left_leave_no_rounding_error(staying, leaving):
    running = RunningStatistics([*leaving, *staying])
    for each in leaving:
        running.remove(each)
    found = running.frozen()
    assert found[:4] == (len(staying), min(staying), max(staying), statistics.mean(staying))


def test_only_the_count_function_includes_non_numeric_values():
    found = RunningStatistics(["21.5", True, "unavailable", {"a": 1}, None]).frozen()
    assert (found.values, found.sum, found.mean) == (4, 22.5, 11.25)


@pytest.mark.parametrize(
    ("typed", "normal"),
    [
        ("min( sensor/+/Battery_1/percent , 1e2 )", "min(sensor/+/Battery_1/percent, 100)"),
        ("sum(table/Tu\u0308r/+/size.m2,-.5)", "sum(table/Tür/+/size.m2, -0.5)"),
        ("table/cells/3,4/depth", "table/cells/3,4/depth"),
        ("sensor/{device}/battery/percent", "sensor/pi/battery/percent"),
        ("alive/agents/has.{device}/Rover_1", "alive/agents/has.pi/Rover_1"),
        ("table/goals/{device}", "table/goals/pi"),
    ],
)
def test_path_is_read(typed, normal):
    assert str(parse_path(typed, "pi")) == normal


@pytest.mark.parametrize(
    ("path", "remedy"),
    [
        ("avg(sensor/+/a/b)", "min, max, mean, sum, count"),
        ("mean(sensor/+/a/b", r"F\(PATH\)"),
        ("mean(sensor/+/a/b, 0,5)", "one number as the default"),
        ("mean(sensor/+/a/b, none)", "one number as the default"),
        ("table/cells/+/depth", r"count\(table/cells/\+/depth\)"),
        ("count(table/cells)", "table/NAME/KEY"),
    ],
)
def test_wrong_path_is_refused_with_the_remedy(path, remedy):
    with pytest.raises(ValuePathError, match=remedy):
        parse_path(path, "pi")


def test_function_leaves_out_a_device_only_once_it_is_known_to_be_off():
    def lowest_after(*messages):
        world.apply_batch(messages, 0)
        return next(parse_path("min(sensor/+/battery/percent)").find(world.snapshot(), 0)).value

    world = World(SITE, "own")
    readings = measurement("own", "battery", percent=90), measurement("peer", "battery", percent=80)
    assert (
        lowest_after(*readings) == 80
    )  # before the first heartbeat, or in a recording without any
    assert lowest_after(status("peer", "down")) == 90
