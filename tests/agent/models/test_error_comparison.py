"""Which differences between the forecast errors of two versions cause a rollback."""

import random

import pytest

from flockmq_agent.models.rollout.error_comparison import (
    BLOCKS_MAX,
    BLOCKS_MIN,
    ErrorComparison,
)

HORIZON_S = 30
BLOCK_S = 60


def compared(rise, *, noise=0.0, blocks=BLOCKS_MAX + 1, factor_max=1.1, horizon_s=HORIZON_S):
    """Compare versions whose errors are 1 and 1 + rise; `noise` differs between blocks."""
    chance = random.Random(1)
    comparison = ErrorComparison(factor_max)
    for block in range(blocks):
        new = 1 + rise + chance.uniform(-noise, noise)
        for second in range(0, BLOCK_S, 10):
            comparison.add(1_000 + block * BLOCK_S + second, horizon_s, new, 1.0)
    return comparison


def test_clearly_worse_version_is_recognised():
    # The next block's first second ends a block.
    assert compared(0.4, noise=0.2, blocks=BLOCKS_MIN).worse == ""
    found = compared(0.4, noise=0.2, blocks=BLOCKS_MIN + 1)
    assert found.worse.endswith(", up from 1 with the previous version")
    assert not found.is_open


@pytest.mark.parametrize(
    ("rise", "options"),
    [
        (-0.5, {}),
        (0.0, {}),
        (0.02, {}),
        (0.15, {"noise": 3.0}),
        (0.4, {"factor_max": 1.5}),
        (9.0, {"factor_max": 0}),
    ],
    ids=["better", "equal", "slightly worse", "by chance", "allowed", "any allowed"],
)
def test_other_versions_are_kept(rise, options):
    found = compared(rise, **options)
    assert found.worse == ""
    assert not found.is_open


def test_long_horizons_need_longer_blocks():
    assert compared(0.4, blocks=BLOCKS_MIN + 1, horizon_s=60).worse == ""
    assert compared(0.4, blocks=2 * BLOCKS_MIN + 1, horizon_s=60).worse


def test_clock_that_is_set_back_starts_another_block():
    comparison = ErrorComparison(1.1)
    for start_s in (1e9, 0.0):
        for block in range((BLOCKS_MIN + 1) // 2):
            assert comparison.worse == ""
            comparison.add(start_s + block * BLOCK_S, HORIZON_S, 2.0, 1.0)
    assert comparison.worse
