"""Readings that came regularly and have stopped."""

import time

import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.reports.fields import SilentReading
from flockmq_agent.sensors.expected_readings import FILE, RegularReadings
from flockmq_agent.sensors.runner import EXPECTED_S, INTERVALS, SilenceWatch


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


def with_board(last_s):
    """Return a watch that has heard a board every 10 s."""
    watch = SilenceWatch()
    for number in range(-INTERVALS, 1):
        watch.hear("cellar", last_s + 10 * number)
    return watch


def test_passing_phones_do_not_hide_a_silent_board():
    watch = with_board(0)
    for number in range(1_000):
        watch.hear(f"phone-{number}", 1)
    assert list(watch.silent(100)) == ["cellar"]


@pytest.mark.parametrize(
    ("silent_s", "settings", "missed"),
    [(0, "same", ["cellar"]), (0, "others", []), (EXPECTED_S, "same", [])],
)
async def test_board_that_died_in_a_power_cut_is_missed(tmp_path, silent_s, settings, missed):
    before, after = with_board(time.monotonic() - silent_s), SilenceWatch()
    await RegularReadings(tmp_path, "same", {"house": before}).write()
    RegularReadings(tmp_path, settings, {"house": after})
    now_s = time.monotonic()
    assert list(after.silent(now_s + 61)) == missed
    after.hear("cellar", now_s + 100)
    assert not after.silent(now_s + 110)
    assert list(after.silent(now_s + 200)) == missed, "it is regular from its first message on"


@pytest.mark.parametrize("content", [b"", b"[]", b'{"settings": 1}'])
def test_damaged_memory_is_left_out(tmp_path, content):
    (tmp_path / FILE).write_bytes(content)
    watch = SilenceWatch()
    RegularReadings(tmp_path, "", {"": watch})
    assert not watch.regular(0)


def test_camera_keeps_the_factory_name_that_the_stored_hash_covers():
    (camera,) = load({"device": "a", "sensor": {"source": 0}}).sensors
    assert camera.factory == "flockmq_agent.sensors.camera.sensor:make"
