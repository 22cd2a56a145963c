"""The age of a bundle, derived from the clock of its origin."""

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.clocks.origin_clocks import OriginClocks
from flockmq_broker.mesh.limits import MS, REPLAY_MARGIN_MS

S_MS, HOUR_MS = 1_000, 3_600_000
WALL_MS = 1_700_000_000_000


def stamp(wall_ms):
    return wall_ms << LOGICAL_BITS


def observe(clocks, stamped_ms, arrived_ms, incarnation=1):
    """Return the age in ms of a message of a, by the time on its clock and the time of its arrival here."""
    return clocks.observe("a", incarnation, stamp(stamped_ms), arrived_ms * MS)


@pytest.mark.parametrize("skew_ms", [0, -HOUR_MS, HOUR_MS, 1 - WALL_MS])
def test_age_follows_from_the_origins_own_stamps(skew_ms):
    clocks, wall_ms = OriginClocks({}, 0), WALL_MS + skew_ms
    assert observe(clocks, wall_ms, 0) == 0
    assert observe(clocks, wall_ms + 10 * S_MS, 10 * S_MS) == 0
    assert observe(clocks, wall_ms + 2 * S_MS, 12 * S_MS) == 10 * S_MS
    assert observe(clocks, wall_ms + 5 * S_MS, HOUR_MS) == HOUR_MS - 5 * S_MS


def test_messages_from_before_a_clock_was_set_forward_keep_their_age():
    clocks = OriginClocks({}, 0)
    observe(clocks, WALL_MS, 0)
    observe(clocks, WALL_MS + HOUR_MS, 2 * S_MS)
    assert observe(clocks, WALL_MS + S_MS, 3 * S_MS) == 2 * S_MS
    assert observe(clocks, WALL_MS - HOUR_MS, 3 * S_MS) == HOUR_MS + 3 * S_MS
    assert observe(clocks, WALL_MS + HOUR_MS + S_MS, 3 * S_MS) == 0
    assert observe(clocks, WALL_MS + HOUR_MS, 10 * S_MS) == 8 * S_MS


def test_stopped_clock_makes_no_message_old():
    clocks = OriginClocks({}, 0)
    for second in range(0, 7_200, 60):
        assert clocks.observe("a", 1, stamp(WALL_MS) + second, second * S_MS * MS) == 0


def test_device_that_lost_its_disk_starts_again():
    clocks = OriginClocks({}, 0)
    observe(clocks, WALL_MS, 0, incarnation=3)
    assert observe(clocks, WALL_MS - HOUR_MS, S_MS, incarnation=4) == 0
    assert observe(clocks, WALL_MS - HOUR_MS + S_MS, 2 * S_MS, incarnation=4) == 0
    assert clocks.incarnation("a") == 4
    assert clocks.incarnation("b") == 0


def test_stamps_are_stored_at_intervals_and_restored_after_a_restart():
    clocks = OriginClocks({}, 0)
    observe(clocks, WALL_MS, 0)
    assert clocks.take_unstored() == {"a": (1, stamp(WALL_MS))}
    observe(clocks, WALL_MS + S_MS, S_MS)
    assert clocks.take_unstored() == {}
    observe(clocks, WALL_MS + REPLAY_MARGIN_MS, REPLAY_MARGIN_MS)
    stored = clocks.take_unstored()
    assert clocks.take_unstored() == {}
    again = OriginClocks(stored, 5 * S_MS * MS)
    assert observe(again, WALL_MS, 6 * S_MS) == REPLAY_MARGIN_MS + S_MS


def test_number_of_remembered_devices_is_limited(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.clocks.origin_clocks.STREAMS_MAX", 3)
    clocks = OriginClocks({}, 0)
    for number in range(9):
        clocks.observe(f"a{number}", 1, stamp(WALL_MS), 0)
    assert sorted(clocks.take_unstored()) == ["a6", "a7", "a8"]
