"""Contributions join in any order, and folding keeps their sums."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_agent.world.crdt.contributions import Contribution
from flockmq_agent.world.kinds.counters import contribution_of, to_count

SUMS = st.tuples(st.integers(0, 3), st.integers(0, 3))
SHARES = st.builds(
    lambda starts, keep: Contribution(starts=starts).fold(keep),
    st.dictionaries(st.integers(1, 6), SUMS, min_size=1),
    st.integers(1, 4),
)


@pytest.mark.slow
@given(SHARES, SHARES, SHARES)
def test_join_is_commutative_associative_and_idempotent(a, b, c):
    assert a.join(b) == b.join(a) == a.join(b).join(a)
    assert a.join(b).join(c) == a.join(b.join(c))


@given(SHARES)
def test_contribution_survives_compaction_and_encoding(contribution):
    assert contribution.fold(1).join(contribution).sums == contribution.sums
    assert contribution_of(to_count(contribution, max(contribution.starts), 9), 99) == contribution


def test_compaction_keeps_the_latest_starts():
    contribution = Contribution(1, (1, 0), {start: (start, 1) for start in (6, 2, 3, 4, 5)})
    assert contribution.fold(2) == Contribution(4, (10, 3), {5: (5, 1), 6: (6, 1)})
    assert contribution.fold(5) == contribution
