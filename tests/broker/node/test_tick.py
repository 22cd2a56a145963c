"""The deliveries that wait for the tick, and those that wait for a commit, without a node."""

import pytest

from flockmq_broker.mesh.clocks.ticks import TICK_NS, Seconds
from flockmq_broker.mesh.tables.write_barrier import WriteBarrier
from flockmq_broker.node.subscribers import Subscribers
from flockmq_broker.node.tick import BUSY_TURNS, FLOOD_TURNS, Tick
from tests.broker.node.deliveries import event


def test_delivery_releases_only_deferred_events_of_its_stream_or_its_origins_latest_values():
    tick = Tick()
    held = [event("1"), event("2", priority=1), event("3", origin="b")]
    held += [event("4", reliable=False), event("5", priority=3, reliable=False)]
    for each in held:
        tick.defer(each)
    assert [tick.take_before(event("new")) for _ in range(2)] == [held[:1], []]
    assert tick.take_before(event("new", reliable=False)) == held[3:]
    assert tick.deferred == held[1:3]


def test_node_is_busy_for_one_more_tick_and_flooded_only_in_this_one():
    tick = Tick()
    waits = [tick.try_wait(1) for _ in range(FLOOD_TURNS - 1)]
    assert (waits.index(True), tick.due_ns, tick.is_flooded(1)) == (BUSY_TURNS - 1, TICK_NS, False)
    tick.try_wait(1)
    assert (tick.is_flooded(1), tick.is_flooded(TICK_NS + 1)) == (True, False)
    assert [tick.try_wait(each * TICK_NS + 1) for each in (1, 2)] == [True, False]


@pytest.mark.parametrize(("period_s", "sleep_s"), [(0.15, 0.15), (0.21, 0.19)])
def test_task_with_a_short_period_is_not_moved_to_the_tick(period_s, sleep_s):
    assert Seconds(0).pause_s(period_s, TICK_NS // 10) == sleep_s


@pytest.mark.parametrize(
    ("period_s", "now_ms", "end_ms"),
    [(1, 300, 1_300), (1, 303, 1_300), (1, 1_299, 2_300), (1, 1_000, 1_300), (5, 900, 5_300)],
)
def test_periodic_tasks_share_the_seconds_since_the_start_and_never_wait_longer(
    period_s, now_ms, end_ms
):
    assert Seconds(290_000_000).pause_s(period_s, now_ms * 1_000_000) == (end_ms - now_ms) / 1_000


def test_messages_that_waited_for_a_stalled_write_keep_their_batches():
    barrier, batches = WriteBarrier(), []
    subscribers = Subscribers("a", barrier)
    subscribers.add(lambda batch: batches.append([m.topic for m in batch]), (), waits_for_disk=True)
    barrier.turn, barrier.topics = 2, {"x": 2, "y": 2}
    for topics in ("x", "free", "y"), ("y",):
        subscribers.deliver(event(*topics), "")
    barrier.move(0, 2)
    subscribers.on_commit()
    assert batches == [["free"], ["x", "y"], ["y"]]
