"""The hybrid logical clock."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.clocks.clock import (
    LARGE_MARK,
    LOGICAL_BITS,
    ClockOffset,
    HybridClock,
    is_will,
    wall_ms_of,
    will_stamp,
)
from flockmq_broker.mesh.clocks.machine_time import Restart
from flockmq_broker.mesh.limits import (
    CLOCK_ADOPTED_MAX,
    CLOCK_BOUND_MS,
    CLOCK_MAX,
    CLOCK_STEP_MS,
    MS,
)

WALL_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


def new_clock(*, wall_ms=WALL_MS, synchronised=True, bound=0, stored_offset=None, now_ns=0):
    clock = HybridClock(bound, stored_offset)
    clock.set_wall_clock(wall_ms, now_ns, synchronised=False)
    clock.resume(now_ns, Restart())
    clock.set_wall_clock(wall_ms, now_ns, synchronised=synchronised)
    return clock


def stamp(wall_ms):
    return wall_ms << LOGICAL_BITS


steps = st.lists(
    st.one_of(
        st.tuples(st.just("tick"), st.integers(0, 10**12)),
        st.tuples(st.just("wall"), st.integers(0, 2 * WALL_MS)),
        st.tuples(st.just("adopt"), st.integers(0, stamp(2 * WALL_MS))),
        st.tuples(st.just("after"), st.integers(0, stamp(2 * WALL_MS))),
    ),
    max_size=40,
)


@given(steps, st.booleans())
def test_stamps_only_increase_whatever_the_wall_clock_does(actions, synchronised):
    clock = new_clock(synchronised=synchronised)
    last = 0
    for action, number in actions:
        if action == "tick":
            given = clock.tick(number)
            assert given > last
            last = given
        elif action == "wall":
            clock.set_wall_clock(number, 0, synchronised=synchronised)
        elif action == "adopt":
            clock.adopt(number, 0)
            assert not clock.may_lag or wall_ms_of(clock.read(0)) >= wall_ms_of(number)
        else:
            assert clock.tick_after(number, 0) > max(number, last)
            assert clock.last > last
            last = clock.last


def test_stamp_follows_the_wall_clock():
    clock = new_clock()
    assert wall_ms_of(clock.tick(5 * MS)) == WALL_MS + 5
    assert clock.tick(5 * MS) == stamp(WALL_MS + 5) + 1
    assert wall_ms_of(clock.tick(6 * MS)) == WALL_MS + 6


def test_reading_the_clock_uses_no_stamp():
    clock = new_clock()
    assert clock.read(0) == clock.read(0) == stamp(WALL_MS)
    assert clock.last == 0


def test_only_unsynchronised_clock_adopts_a_later_time():
    synchronised, unsynchronised = new_clock(), new_clock(synchronised=False)
    for clock, ahead_ms in ((synchronised, 0), (unsynchronised, HOUR_MS)):
        assert clock.adopt(stamp(WALL_MS + HOUR_MS), 0) == ahead_ms
        assert clock.adopt(stamp(WALL_MS - HOUR_MS), 0) == 0
        assert clock.read(0) == stamp(WALL_MS + ahead_ms)
    assert unsynchronised.adopt(CLOCK_ADOPTED_MAX, 0) == 0


def test_adopted_time_advances_until_the_clock_is_synchronised():
    clock = new_clock(wall_ms=0, synchronised=False)
    clock.adopt(stamp(WALL_MS), 0)
    clock.set_wall_clock(1_000, 1_000 * MS, synchronised=False)
    assert clock.read(1_000 * MS) == stamp(WALL_MS + 1_000)
    clock.set_wall_clock(WALL_MS - HOUR_MS, 1_000 * MS, synchronised=True)
    assert clock.read(1_000 * MS) == stamp(WALL_MS - HOUR_MS)


def test_replacing_a_value_from_far_ahead_does_not_move_the_clock():
    clock = new_clock()
    far = stamp(WALL_MS + 2 * HOUR_MS)
    assert clock.tick_after(far, 0) == far + 1
    assert wall_ms_of(clock.tick(MS)) == WALL_MS + 1
    near = stamp(WALL_MS + CLOCK_STEP_MS)
    assert clock.tick_after(near, MS) == near + 1 < clock.tick(MS)
    assert clock.tick_after(CLOCK_MAX - 1, MS) < CLOCK_MAX


def test_synchronising_returns_how_far_the_clock_was_behind():
    clock = new_clock(wall_ms=WALL_MS - HOUR_MS, synchronised=False)
    assert clock.set_wall_clock(WALL_MS - HOUR_MS + CLOCK_STEP_MS, 0, synchronised=False) == 0
    assert clock.set_wall_clock(WALL_MS, 0, synchronised=True) == HOUR_MS - CLOCK_STEP_MS
    assert clock.set_wall_clock(WALL_MS + HOUR_MS, 0, synchronised=True) == 0


def test_time_while_suspended_does_not_count_as_being_behind():
    clock = new_clock(synchronised=False)
    now_ms = WALL_MS + HOUR_MS
    assert clock.set_wall_clock(now_ms, 0, synchronised=False, slept_ms=HOUR_MS) == 0
    assert clock.read(0) == stamp(now_ms)


def test_stamps_do_not_repeat_after_restart_with_earlier_wall_clock():
    before = new_clock()
    given = before.tick(0)
    bound = before.bound_to_store(with_others=True)
    for synchronised in (True, False):
        after = new_clock(wall_ms=0, synchronised=synchronised, bound=bound)
        assert after.tick(0) > given


def test_clock_offset_survives_restart_of_the_program():
    before = new_clock(wall_ms=WALL_MS, synchronised=False)
    first = before.since
    before.tick(HOUR_MS * MS)
    bound, stored_offset = before.bound_to_store(with_others=True), before.offset_to_store()
    assert before.offset_to_store() is None
    later_ns = (HOUR_MS + 10) * MS
    again = HybridClock(bound, stored_offset)
    again.set_wall_clock(WALL_MS + 3 * HOUR_MS, later_ns, synchronised=False)
    again.resume(later_ns, Restart())
    assert again.since == first
    assert (
        again.set_wall_clock(WALL_MS + 3 * HOUR_MS, later_ns, synchronised=True) == 2 * HOUR_MS - 10
    )


def test_unsynchronised_clock_continues_from_last_stamp_after_power_off():
    before = new_clock(wall_ms=WALL_MS, synchronised=False)
    before.tick(HOUR_MS * MS)
    bound, stored_offset = before.bound_to_store(with_others=True), before.offset_to_store()
    again = new_clock(
        wall_ms=WALL_MS,
        synchronised=False,
        bound=bound,
        stored_offset=stored_offset,
        now_ns=5_000 * MS,
    )
    assert bound < again.since <= again.read(5_000 * MS) < bound + stamp(CLOCK_STEP_MS)


def test_clock_bound_is_stored_with_other_changes_or_at_intervals():
    clock = new_clock()
    first = clock.tick(0)
    assert clock.bound_to_store(with_others=True) == first
    assert clock.bound_to_store(with_others=True) is None
    clock.tick(CLOCK_BOUND_MS * MS // 2)
    assert clock.bound_to_store(with_others=False) is None
    later = clock.tick(CLOCK_BOUND_MS * MS)
    assert clock.bound_to_store(with_others=False) == later
    assert clock.bound_to_store(with_others=True) is None


def test_will_is_newer_than_the_value_that_it_replaces_and_older_than_the_next_millisecond():
    for before in (1 << 40, (1 << 40) + 7, CLOCK_MAX - (1 << LOGICAL_BITS)):
        for number in (1, 32_766, 32_767, (1 << 63) - 1):
            stamp = will_stamp(before, number)
            assert before < stamp < (before | LARGE_MARK)
            assert is_will(stamp)
            assert will_stamp(stamp, number) < CLOCK_MAX
    assert not is_will(LARGE_MARK)


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("off_ms", [5_000, 300_000, 24 * HOUR_MS])
def test_rebooted_clock_follows_a_neighbour_unless_it_is_known_to_have_run(off_ms, has_run):
    last_ms, uptime_ms = 1_800_000_000_000, 20_000
    clock = HybridClock(last_ms << LOGICAL_BITS, ClockOffset(last_ms - 3_600_000, 0))
    clock.set_wall_clock(last_ms + off_ms + uptime_ms, uptime_ms * MS, synchronised=False)
    clock.resume(uptime_ms * MS, Restart(rebooted=True, clock_has_run=has_run))
    ahead = clock.read(uptime_ms * MS) + stamp(HOUR_MS)
    assert clock.adopt(ahead, uptime_ms * MS) == (0 if has_run else HOUR_MS)
