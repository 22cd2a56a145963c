"""Turns pause only where there are many of them with few messages each, and only while that pays."""

import asyncio

import pytest

from flockmq_broker.base.runtime.event_loop import loop_factory
from flockmq_broker.node.turn_schedule import (
    GROUPS_MAX,
    MESSAGES_PER_TURN_MIN,
    PAUSES_PER_GROUP,
    TURNS_MAX,
    TURNS_MIN,
    TurnSchedule,
)

TURN_NS = 100_000
PAUSED_NS = 1_200_000


class Turns:
    """Consecutive turns of one device."""

    def __init__(self) -> None:
        self.pacing = TurnSchedule()
        self.pacing.close()  # so that it sets no timer
        self._now_ns = 1_000_000_000

    def run(self, count: int, *, every_ns: int, messages: int = 1) -> int:
        """End this many turns; returns how many of the next ones were to pause."""
        pauses = 0
        for _ in range(count):
            self._now_ns += every_ns
            self.pacing.on_turn_end(self._now_ns, TURN_NS, messages, 0)
            pauses += self.pacing.pauses
        return pauses

    def crowd(self) -> None:
        """Run turns until the next one is to pause."""
        while not self.run(1, every_ns=2 * TURN_NS):
            pass


def test_turns_far_apart_never_pause() -> None:
    assert Turns().run(10_000, every_ns=5 * TURN_NS) == 0


def test_turns_with_many_messages_never_pause() -> None:
    assert Turns().run(10_000, every_ns=TURN_NS, messages=MESSAGES_PER_TURN_MIN) == 0


def test_many_turns_with_few_messages_pause_after_the_minimum() -> None:
    turns = Turns()
    turns.run(TURNS_MIN, every_ns=5 * TURN_NS)
    assert turns.run(TURNS_MIN - 1, every_ns=2 * TURN_NS) == 0
    assert turns.run(1, every_ns=2 * TURN_NS) == 1


def test_irregular_publisher_is_judged_by_its_average() -> None:
    turns = Turns()
    turns.run(TURNS_MIN, every_ns=5 * TURN_NS)
    for _ in range(TURNS_MIN // 8):
        turns.run(1, every_ns=9 * TURN_NS, messages=4)
        turns.run(7, every_ns=TURN_NS)
    assert turns.pacing.pauses


def test_most_turns_pause_while_pauses_pay() -> None:
    turns = Turns()
    for _ in range(10):
        turns.crowd()
        assert (
            turns.run(PAUSES_PER_GROUP * GROUPS_MAX, every_ns=PAUSED_NS, messages=6)
            == PAUSES_PER_GROUP * GROUPS_MAX - 1
        )


def test_pauses_end_when_messages_become_few() -> None:
    turns = Turns()
    turns.crowd()
    turns.run(PAUSES_PER_GROUP, every_ns=PAUSED_NS, messages=MESSAGES_PER_TURN_MIN - 1)
    assert not turns.pacing.pauses


@pytest.mark.slow
def test_publisher_that_waits_for_answers_is_hardly_delayed() -> None:
    turns, paused = Turns(), 0
    for _ in range(100_000):  # four messages at a time, the next ones after the answers
        pauses = turns.pacing.pauses
        paused += pauses
        turns.run(1, every_ns=PAUSED_NS if pauses else TURN_NS, messages=4 if pauses else 2)
    assert 0 < paused < 100_000 // 300


@pytest.mark.slow
def test_publisher_that_waits_for_answers_in_bursts_is_hardly_delayed() -> None:
    turns, paused = Turns(), 0
    for _ in range(2_000):
        for _ in range(64):
            pauses = turns.pacing.pauses
            paused += pauses
            turns.run(1, every_ns=PAUSED_NS if pauses else TURN_NS)
        turns.run(1, every_ns=500 * TURN_NS)
    assert 0 < paused < 2_000 * 64 // 100


def test_pauses_are_tried_again_after_a_quiet_time() -> None:
    turns = Turns()
    for _ in range(10):
        turns.crowd()
        turns.run(PAUSES_PER_GROUP, every_ns=PAUSED_NS)
    turns.run(3 * TURNS_MAX, every_ns=5 * TURN_NS)
    assert turns.run(2 * TURNS_MIN, every_ns=2 * TURN_NS) > 0


@pytest.mark.parametrize("pauses", [False, True])
def test_turn_that_pauses_does_not_end_at_once(pauses) -> None:
    async def scenario():
        schedule = TurnSchedule()
        schedule.drive(print, print, print)
        assert not schedule.ends_at_once()
        schedule.pauses = pauses
        schedule.request()
        assert schedule.ends_at_once() is not pauses
        schedule.due.cancel()

    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(scenario())


@pytest.mark.virtual_time
@pytest.mark.parametrize(("dues_ms", "woken_ms"), [([50, 20, 30], 20), ([-5], 0)])
async def test_timer_fires_once_at_the_earliest_time(dues_ms, woken_ms):
    schedule, loop, woken = TurnSchedule(), asyncio.get_running_loop(), []
    began_s = loop.time()
    schedule.drive(print, print, lambda: woken.append(round((loop.time() - began_s) * 1_000)))
    for each in dues_ms:
        schedule.wake_by(each * 1_000_000, 0)
    await asyncio.sleep(2)
    assert woken == [woken_ms]
