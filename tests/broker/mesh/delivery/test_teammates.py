"""Robots' poses as datagrams, through the faults of `sim/teammates.py`."""

import pytest

from sim.faults.plants import planted
from sim.teammates import PLANTS, TeamRun


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_poses_come_once_in_time_and_with_their_true_age(seed):
    assert list(TeamRun(seed).violations()) == []


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_planted_bug_is_found(name):
    with planted(PLANTS[name]):
        assert any(any(TeamRun(seed).violations()) for seed in range(3))
