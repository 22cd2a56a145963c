"""Readings that came regularly and have stopped."""

from flockmq.agent.reports.report_fields import SilentReading
from flockmq.agent.sensors.runner import INTERVALS, SilenceWatch


def silent(intervals_s, after_s):
    """Return what is said of a reading that has come at these intervals, some seconds later."""
    watch, now_s = SilenceWatch(), 0.0
    watch.hear("cellar", now_s)
    for interval_s in intervals_s:
        now_s += interval_s
        watch.hear("cellar", now_s)
    return watch.silent(now_s + after_s)


def test_board_that_stops_is_silent_after_a_while():
    assert not silent([10] * INTERVALS, 55)
    assert silent([10] * INTERVALS, 65)["cellar"] == SilentReading(for_s=65, usual_s=10)


def test_board_that_sends_each_message_three_times_is_regular():
    assert silent([30, 0.1, 0.1] * INTERVALS, 200)


def test_sensor_that_reports_changes_is_never_silent():
    assert not silent([5, 300, 20, 7] * INTERVALS, 100_000)
    assert not silent([10] * (INTERVALS - 1), 100_000)
