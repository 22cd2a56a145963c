"""When a device starts to reconcile its retained map with a neighbour's, and which differences it reports."""

import pytest

from flockmq_broker.mesh.limits import DIFFERENCE_LASTING_MS, MS
from flockmq_broker.mesh.link.map_exchange import MapExchange
from flockmq_broker.mesh.retained_map.differences import Differences
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap


def starts_ms(difference_at, until_ms, *, logs_can_repair=False, queueing_ms=0, is_new=False):
    """Compare the maps every 100 ms, and return when reconciliations start. Each ends at once, without success."""
    exchange, starts = MapExchange(0), []
    exchange.has_converged = not is_new
    for now_ms in range(100, until_ms, 100):
        exchange.update_difference(difference_at(now_ms), now_ms * MS)
        if exchange.difference and exchange.start_if_due(
            now_ms * MS,
            logs_can_repair=logs_can_repair,
            at_once=False,
            queueing_ns=queueing_ms * MS,
        ):
            starts.append(now_ms)
            exchange.ranges_due.clear()
    return starts


def test_same_difference_is_reconciled_ever_less_often():
    assert starts_ms(lambda _: 7, 50_000) == [300, 800, 1_800, 3_800, 7_800, 15_800, 31_800, 47_800]


@pytest.mark.parametrize("between", [0, 8], ids=["after agreement", "another difference"])
def test_new_difference_does_not_wait_for_the_back_off(between):
    starts = starts_ms(
        lambda now_ms: 7 if now_ms < 5_000 else between if now_ms == 5_000 else 9, 7_000
    )
    assert starts[4:] == [5_300, 5_800, 6_800]


@pytest.mark.parametrize(("difference_at", "logs_can_repair"), [(int, False), (bool, True)])
def test_difference_that_changes_or_that_logs_can_repair_waits_a_second(
    difference_at, logs_can_repair
):
    assert starts_ms(difference_at, 2_000, logs_can_repair=logs_can_repair) == [1_100, 1_600]


def test_difference_that_changes_waits_for_the_queues_unless_the_link_is_new():
    assert starts_ms(int, 9_000, queueing_ms=500) == [4_100, 8_100]
    assert starts_ms(int, 17_000, queueing_ms=60_000) == [16_100]
    assert starts_ms(int, 2_000, queueing_ms=500, is_new=True) == [1_100, 1_600]


@pytest.mark.parametrize("state", [None, "has_converged", "has_compared_all"])
def test_passed_on_values_do_not_delay_the_first_reconciliation_of_a_new_link(state):
    exchange = MapExchange(0)
    if state:
        setattr(exchange, state, True)
    exchange.update_difference(7, 0)
    exchange.postpone(100 * MS)
    assert exchange.start_if_due(200 * MS, logs_can_repair=False, at_once=False) == (not state)


def test_constant_difference_does_not_wait_for_the_queues():
    assert starts_ms(lambda _: 7, 1_000, queueing_ms=500) == [300]


@pytest.mark.parametrize(
    "queue", ["ranges_due", "entries_due", "tombstones_due", "unknown", "newer"]
)
def test_reconciliation_does_not_start_while_one_is_being_sent(queue):
    exchange = MapExchange(0)
    exchange.update_difference(7, 0)
    getattr(exchange, queue)[1] = None
    assert not exchange.start_if_due(2_000 * MS, logs_can_repair=False, at_once=True)


def test_value_that_is_gone_before_its_turn_causes_no_record():
    exchange = MapExchange(0)
    exchange.entries_due["gone"] = None
    assert exchange.next_record(RetainedMap(), 0) is None


def test_only_a_present_value_that_the_neighbour_keeps_lacking_is_reported_until_the_maps_agree():
    held, differences, end_ns = RetainedMap(), Differences(), DIFFERENCE_LASTING_MS * MS + 1
    for topic in "lasting", "recent", "rewritten", "replaced":
        held.merge(topic, RetainedEntry(0, 5, "a", b"1", 1))
    for topic, first_ns, first_clock, last_clock in [
        ("lasting", 0, 5, 5),
        ("recent", 2, 5, 5),
        ("rewritten", 0, 4, 5),
        ("replaced", 0, 4, 4),
        ("dropped", 0, 5, 5),
    ]:
        differences.note(topic, first_clock, first_ns)
        differences.note(topic, last_clock, end_ns)
    for are_equal, topics in (False, ["lasting"]), (True, []):
        differences.on_compared(end_ns, are_equal=are_equal)
        assert differences.lasting(held) == topics
