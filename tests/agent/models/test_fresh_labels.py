"""`flockmq model try --label`: a label counts only as long as its own rate allows."""

import random
from itertools import accumulate

import pytest

from tests.cli.commands.model.written_drives import (
    COMMAND,
    SPEED,
    START_MS,
    Garage,
    gap,
    message,
    stick,
    wheel,
)


@pytest.fixture
def garage(tmp_path, call):
    garage = Garage(tmp_path, call)
    garage.configure(SPEED)
    return garage


def exported(garage, labels, runs_ms, option=COMMAND):
    """Return which of the runs at some times are exported, and the output."""
    garage.record("drive", *labels, *map(wheel, runs_ms))
    arrays, printed = garage.arrays("drive", *option)
    return (arrays["time_ms"] - START_MS).tolist(), printed


def held(times_ms):
    return [stick(at_ms, [0.5, 0.3]) for at_ms in times_ms]


def moved(times_ms):
    return [stick(at_ms, [at_ms, 0.3]) for at_ms in times_ms]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("labels", "last_ms"),
    [
        (held(range(0, 2_001, 50)), 2_500),
        (moved(range(0, 2_001, 50)), 2_500),
        (held(range(0, 301, 50)), 800),
        (moved(range(0, 2_001, 5)), 2_500),
        (moved(range(0, 8_001, 1_000)), 11_000),
        (moved(at_ms // 200 * 200 for at_ms in range(0, 2_001, 50)), 2_500),
        (moved([*range(0, 2_001, 50), *range(3_000, 9_001, 1_000)]), 12_000),
    ],
    ids=["held", "moved", "lost at once", "200 Hz", "1 Hz", "in bunches", "slowed down"],
)
def test_runs_are_left_out_once_a_periodic_label_is_overdue(garage, labels, last_ms):
    times, printed = exported(garage, labels, [last_ms, last_ms + 1, last_ms + 4_000])
    assert times == [last_ms]
    assert "left out 2 runs: the label command has stopped arriving at sensor/pi/stick" in printed
    assert len(garage.lines("drive", *COMMAND)) == 1


def test_label_that_returns_counts_at_once_and_may_stop_again(garage):
    labels = moved([*range(0, 2_001, 50), 5_000, 5_050, 8_000])
    times, _ = exported(garage, labels, [4_000, 5_000, 5_100, 6_000, 8_100, 9_000])
    assert times == [5_000, 5_100, 8_100]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "times_ms",
    [
        [0],
        [0, 100],
        [0, 20, 40, 60, 80, 100, 120, 140],
        [0, 1_000, 1_500, 4_000, 4_700, 6_000, 6_200],
        range(0, 40_000, 5_000),
        [*range(0, 2_001, 50), 4_000, 9_000, 10_000, 17_000],
    ],
    ids=["once", "twice", "a burst", "irregular", "every 5 s", "no longer periodic"],
)
def test_label_that_changes_rarely_holds_for_the_age_limit(garage, times_ms):
    last_ms = times_ms[-1] + 10_000
    times, printed = exported(garage, moved(times_ms), [last_ms, last_ms + 1])
    assert times == [last_ms]
    assert "left out 1 run: the label command has no current value" in printed


@pytest.mark.slow
def test_jitter_and_a_lost_message_cost_no_run(garage):
    jitter = random.Random(1)
    times_ms = list(accumulate(jitter.choice([0, 30, 50, 50, 100, 450]) for _ in range(300)))
    runs_ms = list(range(times_ms[0], times_ms[-1], 50))
    assert exported(garage, held(times_ms), runs_ms)[0] == runs_ms
    runs_ms = list(range(0, 12_000, 100))
    assert exported(garage, held([*range(0, 8_001, 1_000), 10_000]), runs_ms)[0] == runs_ms


def turns(count):
    """Return the times of a joystick that reports for 2 s, and then pauses for 3 s."""
    return [5_000 * turn + at_ms for turn in range(count) for at_ms in range(0, 2_001, 50)]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("labels", "run_ms", "is_kept"),
    [
        (moved(turns(5)), 24_000, True),
        (held(turns(5)), 24_000, False),
        (moved([*turns(5), *range(25_000, 36_001, 50)]), 38_000, False),
        ([*moved(turns(5)), *(gap(n + 2_000, n + 4_999) for n in range(0, 20_000, 5_000))], 24_000, False),
    ],
    ids=["sent on change", "repeated", "steady for long", "the pauses were gaps"],
)  # fmt: skip
def test_label_that_often_pauses_and_never_repeats_is_sent_on_change(
    garage, labels, run_ms, is_kept
):
    times, _ = exported(garage, labels, [100, run_ms])
    assert (run_ms in times) == is_kept


def test_each_label_has_its_own_rate(garage):
    garage.configure(f"state_age_max_ms = 60000\n{SPEED}")
    lap = message(0, "flock/v1/home/sensor/pi/lap", {"number": 1})
    options = *COMMAND, "--label", "lap=sensor/pi/lap/number"
    labels = [lap, *held(range(0, 30_001, 400))]
    assert exported(garage, labels, [30_000, 32_000], options)[0] == [30_000]


def test_retained_label_holds_until_it_is_replaced(garage):
    labels = [message(at_ms, "mode", {"n": 1}) for at_ms in range(0, 2_001, 50)]
    assert exported(garage, labels, [60_000], ("--label", "m=retained/mode#n"))[0] == [60_000]


def test_function_of_a_stopped_reading_is_left_out(garage):
    labels = [stick(at_ms, 1) for at_ms in range(0, 2_001, 50)]
    option = "--label", "command=max(sensor/+/stick/command)"
    assert exported(garage, labels, [2_100, 3_000], option)[0] == [2_100]


def test_label_from_before_a_gap_does_not_count_after_it(garage):
    labels = [stick(0, 1), gap(1_000, 2_000), stick(3_000, 2)]
    times, printed = exported(garage, labels, [500, 2_500, 3_000])
    assert times == [500, 3_000]
    assert "left out 1 run: the label command has had no value since a gap" in printed
