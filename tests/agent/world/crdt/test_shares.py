"""Shares join in any order, and folding keeps their sums."""

from hypothesis import given
from hypothesis import strategies as st

from flockmq_agent.world.crdt.shares import Share
from flockmq_agent.world.kinds.counters import share_of, to_count

SUMS = st.tuples(st.integers(0, 3), st.integers(0, 3))
SHARES = st.builds(
    lambda starts, keep: Share(starts=starts).fold(keep),
    st.dictionaries(st.integers(1, 6), SUMS, min_size=1),
    st.integers(1, 4),
)


@given(SHARES, SHARES, SHARES)
def test_join_is_commutative_associative_and_idempotent(a, b, c):
    assert a.join(b) == b.join(a) == a.join(b).join(a)
    assert a.join(b).join(c) == a.join(b.join(c))


@given(SHARES)
def test_share_survives_compaction_and_encoding(share):
    assert share.fold(1).join(share).sums == share.sums
    assert share_of(to_count(share, max(share.starts), 9), 99) == share


def test_compaction_keeps_the_latest_starts():
    share = Share(1, (1, 0), {start: (start, 1) for start in (6, 2, 3, 4, 5)})
    assert share.fold(2) == Share(4, (10, 3), {5: (5, 1), 6: (6, 1)})
    assert share.fold(5) == share
