"""The faults of `rovers`: their judge, and very small runs."""

import pytest

from bench.benchmarks import rovers
from bench.rovers.faults.judge import Fault, Log, judge

FIRST_IS_AWAY = Fault(10, 70, frozenset({0}))
FLAWLESS = {"reports": 1, "lost": 0, "late": 0, "forgotten": 0}


def report_of_second(at_first_s, at_third_s):
    """Return three logs, in which the second rover reports at 20 s. None stands for never."""
    first, third = ({} if at_s is None else {"a": at_s} for at_s in (at_first_s, at_third_s))
    return [Log(0, {}, first), Log(1, {"a": 20}, {}), Log(2, {}, third)]


def test_time_across_a_split_counts_from_its_end():
    assert judge(report_of_second(73, 21), [], FIRST_IS_AWAY) == FLAWLESS | {"same_map_s": 3}


def test_report_is_late_if_its_own_side_has_to_wait():
    figures = judge(report_of_second(71, 72), [], FIRST_IS_AWAY)
    assert figures == FLAWLESS | {"late": 1, "same_map_s": 2}


@pytest.mark.parametrize(("arrivals_s", "late"), [((None, 21), 0), ((None, None), 1)])
def test_report_that_any_rover_never_gets_is_lost_once(arrivals_s, late):
    figures = judge(report_of_second(*arrivals_s), [], FIRST_IS_AWAY)
    assert figures == FLAWLESS | {"lost": 1, "late": late, "same_map_s": None}


def test_dead_rover_misses_nothing_and_the_survivors_get_no_grace():
    dead, *living = report_of_second(None, 24)
    assert judge(living, [dead], FIRST_IS_AWAY) == FLAWLESS | {"same_map_s": 4}


def test_restarted_rover_must_get_again_what_it_had_and_what_it_has_reported():
    before = Log(0, {"own": 1}, {"a": 3})
    other = Log(1, {"a": 2}, {"own": 1})
    assert judge([Log(0, {}, {}), other], [before], FIRST_IS_AWAY)["lost"] == 2
    restored = Log(0, {}, {"own": 40, "a": 71})
    assert judge([restored, other], [before], FIRST_IS_AWAY)["same_map_s"] == 1


def test_report_that_ends_with_its_rover_is_forgotten_and_leaves_the_maps_equal():
    figures = judge([Log(0, {}, {}), Log(1, {}, {})], [Log(0, {"a": 20}, {})], FIRST_IS_AWAY)
    assert figures == FLAWLESS | {"forgotten": 1, "same_map_s": 0}


@pytest.mark.long
@pytest.mark.parametrize("system", ["flockmq", "mosquitto", "bridged", "zenoh"])
async def test_real_swarm_has_one_map_after_a_split(system):
    found = await rovers.run(quick=True, only=[row := f"{system}-3-split"])
    if isinstance(lost := found.systems[row]["lost"], str):
        pytest.skip(lost)
    assert found.systems[row]["reports"] > 0
    assert lost == 0
