"""The work between a scan and its command cannot grow unnoticed."""

import sys

import pytest

from tests.features.hall.commands.scan_path import ROW, count_path, total

BUDGETS = {"curve": (46_500, 9_000, 34_000), "model": (46_500, 9_000, 27_200)}
"""Bytecodes on each device of the row: about 5 % above the highest count of Python 3.11 to 3.14.
Before you raise one, try to do the new work after the report or the command has been written."""


@pytest.mark.slow
@pytest.mark.skipif(sys.gettrace() is not None, reason="coverage or a debugger is tracing")
@pytest.mark.parametrize("source", ["model", pytest.param("curve", marks=pytest.mark.slow)])
def test_bytecodes_between_a_scan_and_its_command_stay_within_their_budget(tmp_path, source):
    counters = count_path(tmp_path, has_model=source == "model")
    for device, counter, budget in zip(ROW, counters, BUDGETS[source], strict=True):
        assert total(counter) <= budget, f"{device}: {dict(counter.by_cause())}"
        assert total(counter) > 0.7 * budget, f"{device} has become quicker; lower its budget"
