"""What counts of the numbers that sensors give."""

import math

import pytest

from flockmq.features.hourly_counts.increments import (
    InvalidCountError,
    checked_increase,
    numbers_of,
    total_increase,
)


@pytest.mark.parametrize(
    ("readings", "seen"),
    [
        ([0, 1, 1, 4], 4),
        ([41, 42], 1),  # what was there before the start may have been counted
        ([3, 0, 2], 2),  # reset, or all have left
        ([True, False, True, True], 1),
        ([[1, 0], [0, 1], [2, 1]], 3),
        ([[1], [1, 5], [1, 6]], 1),  # another array
        ([1.0, 2.0], 1),
    ],
)
def test_what_a_number_rises_by_counts(readings, seen):
    before, total = None, 0
    for now in map(numbers_of, readings):
        total += total_increase(before, now)
        before = now
    assert total == seen


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (-1, "-1 is below 0"),
        (1e300, "too large"),
        (0.5, "not a whole number"),
        (math.nan, "not a whole number"),
        (math.inf, "not a whole number"),
        ("7 people", "not a whole number"),
        ({"in": 1}, "not a whole number"),
        ([1, None], "not a whole number"),
        ([0] * 65, "65 numbers"),
    ],
)
def test_value_that_is_no_count_is_explained(value, reason):
    with pytest.raises(InvalidCountError, match=reason):
        numbers_of(value)


def test_more_than_a_million_at_once_is_a_mistake():
    assert checked_increase(1_000_000) == 1_000_000
    with pytest.raises(InvalidCountError, match="the limit is"):
        total_increase((0,), (2**40,))
