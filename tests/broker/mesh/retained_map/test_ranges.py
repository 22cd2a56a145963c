"""The range tree behaves like a plain dictionary."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from flockmq_broker.mesh.limits import RANGE_LIST_MAX
from flockmq_broker.mesh.retained_map.ranges import DIGITS, WIDTH, RangeTree, contains

MASK = 2**64 - 1

crowded = st.integers(0, 99).map(lambda number: 0xABCDEF << 40 | number)
"""Keys that share most of their digits, which makes the tree deep."""
keys = crowded | st.integers(0, MASK)
marks = st.integers(0, MASK)
steps = st.lists(st.tuples(keys, marks | st.none()), max_size=120)


def build(rows):
    """Apply (key, mark) rows to a tree and a dictionary, and return both. Without a mark, the key is removed."""
    tree, plain = RangeTree(), {}
    for key, mark in rows:
        if mark is not None:
            tree.put(key, f"topic {key}", mark)
            plain[key] = mark
        elif key in plain:
            tree.remove(key)
            del plain[key]
    return tree, plain


def sum_of(plain, within):
    return sum(mark for key, mark in plain.items() if contains(within, key)) & MASK


def ranges_around(plain):
    """Yield every range that contains a key, and some that contain none."""
    yield from ((0, 0), (1, 3), (DIGITS, 7))
    for key in plain:
        yield from ((digits, key >> 64 - 4 * digits) for digits in range(DIGITS + 1))


@pytest.mark.slow
@given(steps)
def test_sums_and_lists_match_a_plain_dictionary(rows):
    tree, plain = build(rows)
    assert tree.total == sum_of(plain, (0, 0))
    for within in ranges_around(plain):
        inside = sorted(key for key in plain if contains(within, key))
        assert sorted(key for key, _ in tree.items(within)) == inside
        listed = tree.listed(within)
        if len(inside) > RANGE_LIST_MAX:
            assert listed is None
        else:
            assert listed == [(key, f"topic {key}") for key in inside]
        digits, prefix = within
        if digits < DIGITS:
            below = [(digits + 1, prefix * WIDTH + digit) for digit in range(WIDTH)]
            assert tree.sums_below(within) == [sum_of(plain, each) for each in below]


@given(steps)
def test_present_keys_are_found_and_removed_ones_are_not(rows):
    tree, plain = build(rows)
    for key, _ in rows:
        assert tree.find(key) == (f"topic {key}" if key in plain else None)


@given(steps)
@example([(key << 50, 1) for key in range(RANGE_LIST_MAX + 2)])
def test_emptied_tree_equals_a_new_one(rows):
    tree, plain = build(rows)
    for key in plain:
        tree.remove(key)
    assert tree.total == 0
    assert tree.listed((0, 0)) == []
    assert tree._root.children is None


def test_range_is_listed_again_after_rewrites_and_removals_have_left_few_keys():
    crowd = [(key << 50, 1) for key in range(RANGE_LIST_MAX + 2)]
    for removed, count in (1, None), (2, RANGE_LIST_MAX):
        tree, plain = build([*crowd, *crowd, *((key, None) for key, _ in crowd[:removed])])
        listed = tree.listed((0, 0))
        assert (listed and len(listed), tree.total) == (count, len(plain))
        assert all(map(tree.find, plain))
