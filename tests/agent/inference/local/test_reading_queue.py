"""The queue of a model that needs every reading: its limits, its gaps and its problems."""

import pytest

from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.engine.limits import LoopLimits
from flockmq_agent.engine.results import InputIncomplete
from flockmq_agent.inference.local.input_adapter import Trigger
from flockmq_agent.inference.local.reading_queue import QUEUE_BYTES_MAX, RECENT_NS, ReadingQueue
from flockmq_agent.inference.loop_counters import LoopStatistics

SECOND = 10**9
HALF = QUEUE_BYTES_MAX // 2


class Queue(ReadingQueue):
    """A queue whose readings are their seconds."""

    def __init__(self):
        limits = LoopLimits(deadline_ms=1000, state_age_max_ms=2000)
        super().__init__("m", limits, lambda: self.events.append("restart"))
        self.events = []

    def put(self, *seconds, size_bytes=1, length_max=10, saved=None):
        for at_s in seconds:
            self.note_reading(at_s * SECOND)
            self.add(Trigger(Observation(at_s * SECOND, at_s), saved=saved), size_bytes, length_max)

    def drain(self):
        self.events = []
        while trigger := self.take():
            self.events.append(trigger.observation.reading)
        return self.events

    def found(self, now_ns=0, *, failed=0, stale=0, dropped=(), streams=False):
        loop = LoopStatistics(0, 0, 0, 0, stale, failed, "", dict(dropped))
        return {each.about: each for each in self.problems(now_ns, loop, streams=streams)}


@pytest.fixture
def queue():
    return Queue()


def test_pause_restarts_the_state_only_behind_the_waiting_readings(queue):
    queue.put(0, 2, 5, 6)
    assert queue.drain() == [0, 2, "restart", 5, 6]


def test_lost_reading_and_unfilled_window_are_gaps_but_no_overflow(queue):
    queue.put(0, 1)
    queue.note_gap()
    queue.put(2, 3)
    queue.put(4, size_bytes=0, saved=InputIncomplete("1 of 2"))
    queue.put(5)
    assert (queue.drain(), queue.dropped) == ([0, 1, "restart", 2, 3, "restart", 5], 0)


def test_full_queue_drops_its_oldest_readings_and_restarts_the_state_once(queue):
    queue.put(0, 1, 2, 3, length_max=2)
    assert (queue.waiting, queue.drain(), queue.dropped) == (2, ["restart", 2, 3], 2)


def test_large_inputs_fill_the_queue_sooner_until_they_are_taken_or_cleared(queue):
    queue.put(0, 1, 2, 3, size_bytes=HALF)
    assert queue.drain() == ["restart", 2, 3]
    queue.put(4, 5, size_bytes=HALF)
    assert queue.clear() == 2
    queue.put(6, 7, size_bytes=HALF)
    assert (queue.drain(), queue.dropped) == ([6, 7], 2)


def test_each_cause_of_lost_readings_is_a_problem_with_its_number(queue):
    assert not queue.found(dropped={"invalid": 1})
    queue.count_dropped(4)
    found = queue.found(dropped={"delayed": 2, "sensor_overflow": 3})
    times = {about: each.times for about, each in found.items()}
    assert times == {"delayed": 2, "sensor": 3, "queue": 4}


def test_delay_is_a_problem_once_the_oldest_reading_has_passed_the_deadline(queue):
    assert not queue.found(9 * SECOND)
    queue.put(10, 11)
    assert not queue.found(11 * SECOND)
    assert (
        queue.found(11 * SECOND + 1)["delay"].why
        == "2 readings are in its queue, the oldest for 1.0 s"
    )


def test_skipped_readings_are_a_problem_while_their_number_rises(queue):
    assert "skipped" in queue.found(9 * SECOND, failed=1)
    assert "skipped" in queue.found(9 * SECOND + RECENT_NS - 1, failed=1)
    assert not queue.found(9 * SECOND + RECENT_NS, failed=1)
    assert "skipped" in queue.found(60 * SECOND, failed=1, stale=1)
    assert not queue.found(90 * SECOND, failed=1, stale=1)


def test_two_pauses_in_a_row_are_a_problem_of_a_streaming_model(queue):
    assert not queue.found(streams=True)
    for at_s, expected in ((0, False), (3, False), (6, True), (7, False), (10, False)):
        queue.put(at_s)
        assert ("state" in queue.found(streams=True)) == expected
        assert not queue.found()
