"""The time and counts of observations."""

import time
from decimal import Decimal

import numpy as np
import pytest

from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.sensors.publisher import ObservationPublisher


@pytest.mark.parametrize("clock", [time.time_ns, time.monotonic, time.time, lambda: None])
def test_time_of_another_clock_is_replaced_and_explained(clock):
    rejected = []
    publisher = ObservationPublisher(None, None, lambda *reason: rejected.append(reason))
    good = Observation(time.monotonic_ns(), {"x": 1})
    assert publisher.on_monotonic_clock(good) is good
    planned = good._replace(captured_ns=time.monotonic_ns() + 500_000_000)
    assert publisher.on_monotonic_clock(planned).captured_ns <= time.monotonic_ns()
    assert not rejected
    corrected = publisher.on_monotonic_clock(good._replace(captured_ns=clock()))
    assert good.captured_ns <= corrected.captured_ns <= time.monotonic_ns()
    ((what, reason),) = rejected
    assert what == "time"
    assert "time.monotonic_ns()" in reason


def test_whole_numbers_of_any_type_are_counted():
    rejected = []
    publisher = ObservationPublisher(None, None, lambda *reason: rejected.append(reason))
    given = (np.int64(2), 3.0, Decimal(4), -1, 2.5, "5", np.nan, float("inf"), None, 2_000_000)
    counts = tuple(("in", number) for number in given)
    kept = publisher.with_valid_counts(Observation(time.monotonic_ns(), None, counts=counts)).counts
    assert [(number, type(number)) for _, number in kept] == [
        (2, int),
        (3, int),
        (4, int),
        (-1, int),
    ]
    assert len(rejected) == 6
