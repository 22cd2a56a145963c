"""Programs and their wills while a fleet splits, and after it has joined again: random stories on virtual time."""

import pytest

from tests.broker.node.split_story import run_story

FAILED_BEFORE = (2, 13, 17, 27, 114, 164)
"""Each once showed another fault: a program shown as lost or online that was not, or a will that came twice."""


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=3)
@pytest.mark.parametrize("number", FAILED_BEFORE)
def test_client_status_is_correct_and_each_will_arrives_once_across_partitions(tmp_path, number):
    assert run_story(number, tmp_path) == []


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(200))
def test_partition_invariants_hold_for_many_seeds(tmp_path, seed):
    assert run_story(seed, tmp_path) == []
