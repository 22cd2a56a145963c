"""Saving airtime costs neither time nor messages: the same seeds with and without leaves."""

import pytest

from sim.faults.plants import planted
from sim.swarm import FLEETS, PLANTS, Comparison


@pytest.mark.long
def test_distant_office_changes_nothing_in_a_swarm():
    assert list(Comparison(FLEETS["swarm and office"], 0).violations()) == []


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("name", "seed"), [("small hall", 0), ("small hall", 6), ("hall", 2)])
def test_leaves_save_frames_at_no_cost(name, seed):
    runs = Comparison(FLEETS[name], seed)
    assert list(runs.violations()) == []
    assert runs.with_leaves.calm_frames < 0.8 * runs.without.calm_frames


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in FLEETS if "swarm" in name])
def test_swarm_loses_no_time_to_any_wired_device(name):
    assert list(Comparison(FLEETS[name], 0).violations()) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "seed"), [("hall", 0), ("hall", 1), ("hall", 3), ("hall", 4), ("large hall", 0)]
)
def test_leaves_cost_nothing_in_a_hall(name, seed):
    assert list(Comparison(FLEETS[name], seed).violations()) == []


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_planted_bug_is_found(name):
    fleet = FLEETS["swarm and office" if name == "blind-to-delay" else "small hall"]
    with planted(PLANTS[name]):
        assert any(any(Comparison(fleet, seed).violations()) for seed in range(3))
