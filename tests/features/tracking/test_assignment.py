"""The assignment of rows to columns has the least total cost."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq.features.tracking.assignment import assign

COSTS = st.integers(-9, 30)
TABLES = st.lists(st.dictionaries(st.integers(0, 4), COSTS), max_size=5)


def least_cost_by_brute_force(table, miss_cost):
    return min(
        sum(row.get(column, miss_cost) for row, column in zip(table, choice, strict=True))
        for choice in product(*([*row, None] for row in table))
        if len(set(choice) - {None}) == len(choice) - choice.count(None)
    )


@pytest.mark.slow
@given(TABLES, COSTS)
def test_no_assignment_is_cheaper(table, miss_cost):
    options = [[(cost, column) for column, cost in row.items()] for row in table]
    chosen = assign(options, miss_cost)
    assert len(set(chosen.values())) == len(chosen)
    total = sum(table[row][column] for row, column in chosen.items())
    total += miss_cost * (len(table) - len(chosen))
    assert total == least_cost_by_brute_force(table, miss_cost)


def test_a_row_gives_up_its_best_column_to_a_row_that_has_no_other():
    assert assign([[(1, 0), (2, 1)], [(2, 0)]], 10) == {0: 1, 1: 0}


def test_a_row_stays_unassigned_if_that_is_cheaper():
    assert assign([[(1, 0), (9, 1)], [(5, 0)], []], 10) == {0: 0}


def test_one_row_can_displace_a_long_chain():
    chain = [[(0, row), (0.001, row + 1)] for row in range(2_000)]
    assert assign([*chain, [(0, 0)]], 10) == {row: row + 1 for row in range(2_000)} | {2_000: 0}
