"""The ledger: which events count as delivered, missing, duplicated, late or healed, in any order of records."""

import pytest

from flockmq.cli.apps.city.measure.ledger import EventLedger

MS = 1_000_000
S = 1_000 * MS
DEVICES = ("a", "b", "c")
TTL_NS = 60 * S


def make_ledger(linked_ns=0):
    ledger = EventLedger(DEVICES, TTL_NS)
    ledger.on_all_linked(linked_ns)
    return ledger


def publish(ledger, key, at_ns, origin="a"):
    ledger.acknowledged(key, origin, at_ns, at_ns + MS)


def deliver(ledger, key, at_ns, *devices, origin="a", rebuild=False):
    for device in devices:
        ledger.applied(device, key, origin, at_ns, rebuild=rebuild)


def link(ledger, a, b, at_ns, *, up=True):
    ledger.link_changed(a, b, at_ns, up=up)
    ledger.link_changed(b, a, at_ns, up=up)


def counts(ledger):
    return ledger.published, ledger.delivered, ledger.missing(), ledger.duplicated, ledger.rebuilt


def test_event_that_reaches_all_devices_counts_as_delivered():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 1 * S + 3 * MS, "b", "c")
    ledger.finish(2 * S)
    assert counts(ledger) == (1, 2, 0, 0, 0)
    assert ledger.latency.count == 2
    assert ledger.latency.percentile_ms(50) == pytest.approx(3, rel=0.01)
    assert ledger.late.count == 0


def test_preview_counts_for_the_state_but_is_no_delivery():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    for device in "bc":
        ledger.previewed(device, "a/1", "a", 1 * S + 3 * MS)
    deliver(ledger, "a/1", 1 * S + 90 * MS, "b")
    ledger.finish(2 * S)
    assert counts(ledger) == (1, 1, 1, 0, 0)
    assert ledger.latency.percentile_ms(99) == pytest.approx(3, rel=0.01)
    assert ledger.subscribers.percentile_ms(99) == pytest.approx(90, rel=0.01)


def test_delivery_may_be_recorded_before_its_publish():
    ledger = make_ledger()
    deliver(ledger, "a/1", 1 * S + 3 * MS, "b")
    assert ledger.published_ns("a/1") is None
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 1 * S + 4 * MS, "c")
    ledger.finish(2 * S)
    assert counts(ledger) == (1, 2, 0, 0, 0)
    assert ledger.latency.count == 2


def test_event_that_was_never_acknowledged_is_not_missing():
    ledger = make_ledger()
    deliver(ledger, "a/1", 1 * S, "b")
    ledger.finish(2 * S)
    assert counts(ledger) == (0, 1, 0, 0, 0)
    assert ledger.latency.count == ledger.late.count == 0


def test_missing_counts_each_device_without_the_event():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    publish(ledger, "b/1", 1 * S, origin="b")
    deliver(ledger, "b/1", 1 * S, "a", origin="b")
    assert ledger.missing() == 3
    assert ledger.expired(2 * S) == 0
    assert ledger.expired(1 * S + TTL_NS) == 3


def test_second_live_delivery_is_a_duplicate_and_a_rebuild_is_not():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 2 * S, "b", "c")
    deliver(ledger, "a/1", 3 * S, "b", rebuild=True)
    assert counts(ledger) == (1, 2, 0, 0, 1)
    deliver(ledger, "a/1", 4 * S, "b")
    assert counts(ledger) == (1, 2, 0, 1, 1)


def test_live_deliveries_before_and_after_a_restart_are_duplicates():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 2 * S, "b", "c")
    ledger.end_fault(ledger.killed("b", 3 * S), 4 * S)
    deliver(ledger, "a/1", 5 * S, "b")
    assert ledger.duplicated == 1


@pytest.mark.parametrize("rebuild", [False, True])
def test_killed_device_may_receive_an_event_after_its_restart(rebuild):
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 1 * S, "c")
    ledger.end_fault(ledger.killed("b", 2 * S), 3 * S)
    assert ledger.missing() == 1
    deliver(ledger, "a/1", 4 * S, "b", rebuild=rebuild)
    assert ledger.missing() == 0


def test_event_received_before_a_kill_is_not_missing():
    ledger = make_ledger()
    publish(ledger, "a/1", 1 * S)
    deliver(ledger, "a/1", 1 * S, "b", "c")
    fault = ledger.killed("b", 2 * S)
    ledger.end_fault(fault, 3 * S)
    ledger.finish(9 * S)
    assert ledger.missing() == 0
    assert ledger.healed_ms(fault) is None  # it has not received the events again


class TestHealing:
    def test_cut_is_healed_with_the_last_event_acknowledged_before_its_end(self):
        ledger = make_ledger()
        publish(ledger, "a/old", 1 * S)
        deliver(ledger, "a/old", 1 * S, "b", "c")
        fault = ledger.cut(frozenset("c"), 2 * S)
        publish(ledger, "a/cut", 3 * S)
        deliver(ledger, "a/cut", 3 * S, "b")
        publish(ledger, "c/cut", 4 * S, origin="c")
        ledger.end_fault(fault, 5 * S)
        deliver(ledger, "a/cut", 5 * S + 300 * MS, "c")
        deliver(ledger, "c/cut", 5 * S + 200 * MS, "a", "b", origin="c")
        publish(ledger, "a/new", 6 * S)
        ledger.finish(9 * S)
        assert ledger.healed_ms(fault) == 300

    def test_cut_is_not_healed_while_a_device_lacks_an_event(self):
        ledger = make_ledger()
        fault = ledger.cut(frozenset("c"), 2 * S)
        publish(ledger, "a/cut", 3 * S)
        deliver(ledger, "a/cut", 3 * S, "b")
        assert ledger.healed_ms(fault) is None
        ledger.end_fault(fault, 5 * S)
        ledger.evaluate(8 * S)
        assert ledger.healed_ms(fault) is None
        deliver(ledger, "a/cut", 8 * S, "c")
        ledger.evaluate(9 * S)
        assert ledger.healed_ms(fault) == 3000

    def test_healing_waits_for_records_in_transit(self):
        ledger = make_ledger()
        fault = ledger.cut(frozenset("c"), 2 * S)
        ledger.end_fault(fault, 5 * S)
        ledger.evaluate(5 * S + 100 * MS)
        publish(ledger, "a/cut", 4 * S)
        deliver(ledger, "a/cut", 5 * S + 50 * MS, "b", "c")
        ledger.evaluate(8 * S)
        assert ledger.healed_ms(fault) == 50

    def test_cut_without_missed_events_heals_at_once(self):
        ledger = make_ledger()
        fault = ledger.cut(frozenset("c"), 2 * S)
        ledger.end_fault(fault, 5 * S)
        ledger.finish(9 * S)
        assert ledger.healed_ms(fault) == 0

    def test_kill_is_healed_when_the_restarted_device_has_all_events(self):
        ledger = make_ledger()
        publish(ledger, "a/1", 1 * S)
        deliver(ledger, "a/1", 1 * S, "b", "c")
        publish(ledger, "b/1", 1 * S, origin="b")
        deliver(ledger, "b/1", 1 * S, "a", "c", origin="b")
        fault = ledger.killed("b", 2 * S)
        publish(ledger, "a/2", 3 * S)
        deliver(ledger, "a/2", 3 * S, "c")
        ledger.end_fault(fault, 5 * S)
        deliver(ledger, "a/1", 5 * S + 700 * MS, "b", rebuild=True)
        deliver(ledger, "a/2", 5 * S + 900 * MS, "b")
        ledger.finish(9 * S)
        assert ledger.healed_ms(fault) == 900

    def test_kill_is_healed_when_its_unsent_events_have_arrived(self):
        ledger = make_ledger()
        publish(ledger, "b/1", 2 * S - 2 * MS, origin="b")
        fault = ledger.killed("b", 2 * S)
        ledger.end_fault(fault, 5 * S)
        deliver(ledger, "b/1", 5 * S + 800 * MS, "a", "c", origin="b")
        ledger.finish(9 * S)
        assert ledger.healed_ms(fault) == 800

    def test_later_cut_counts_only_events_received_since_the_restart(self):
        ledger = make_ledger()
        publish(ledger, "a/1", 1 * S)
        deliver(ledger, "a/1", 1 * S, "b", "c")
        ledger.end_fault(ledger.killed("b", 2 * S), 3 * S)
        cut = ledger.cut(frozenset("c"), 5 * S)
        ledger.end_fault(cut, 6 * S)
        ledger.evaluate(9 * S)
        assert ledger.healed_ms(cut) is None
        deliver(ledger, "a/1", 10 * S, "b", rebuild=True)
        ledger.evaluate(13 * S)
        assert ledger.healed_ms(cut) == 4000

    def test_healing_ignores_expired_events(self):
        ledger = make_ledger()
        publish(ledger, "a/1", 1 * S)
        deliver(ledger, "a/1", 1 * S, "b", "c")
        fault = ledger.killed("b", 60 * S)
        ledger.end_fault(fault, 62 * S)
        ledger.finish(70 * S)
        assert ledger.healed_ms(fault) == 0

    def test_kill_is_healed_when_the_events_that_it_missed_have_expired(self):
        ledger = make_ledger()
        publish(ledger, "a/1", 1 * S)
        deliver(ledger, "a/1", 1 * S, "b", "c")
        fault = ledger.killed("b", 55 * S)
        ledger.end_fault(fault, 58 * S)
        assert ledger.evaluate(60 * S) == []
        assert not ledger.is_healed(60 * S)
        assert ledger.is_healed(61 * S)
        assert ledger.evaluate(63 * S) == [fault]
        assert ledger.healed_ms(fault) == 3000


class TestLate:
    @pytest.mark.parametrize(
        ("origin", "device", "published_s", "applied_s", "late"),
        [
            ("a", "c", 1.0, 1.5, False),  # before
            ("a", "c", 1.0, 2.5, True),  # on the way when it began
            ("a", "c", 3.0, 5.6, True),  # in it, arrived afterwards
            ("a", "c", 5.1, 5.6, True),  # over, but no link yet
            ("a", "c", 5.6, 5.7, False),  # linked again
            ("a", "b", 3.0, 3.1, False),  # same side
            ("c", "b", 3.0, 5.6, True),  # the other way round
        ],
    )
    def test_event_is_late_if_it_was_in_transit_while_devices_were_separated(
        self, origin, device, published_s, applied_s, late
    ):
        ledger = make_ledger()
        fault = ledger.cut(frozenset("c"), 2 * S)
        link(ledger, "a", "b", 0)
        link(ledger, "a", "c", 0)
        link(ledger, "a", "c", 4 * S, up=False)
        ledger.end_fault(fault, 5 * S)
        link(ledger, "a", "c", int(5.5 * S))
        publish(ledger, "k", int(published_s * S), origin)
        deliver(ledger, "k", int(applied_s * S), device, origin=origin)
        ledger.finish(9 * S)
        assert (ledger.late.count, ledger.latency.count) == ((1, 0) if late else (0, 1))
        if late:
            assert ledger.late.max_ns == int(applied_s * S) - int(published_s * S)

    def test_separation_ends_with_the_cut_if_a_link_survived_it(self):
        ledger = make_ledger()
        link(ledger, "a", "c", 0)
        fault = ledger.cut(frozenset("c"), 2 * S)
        ledger.end_fault(fault, 5 * S)
        publish(ledger, "k", 5 * S + MS)
        deliver(ledger, "k", 5 * S + 2 * MS, "c")
        ledger.finish(9 * S)
        assert ledger.latency.count == 1

    def test_separation_after_a_kill_ends_with_the_first_new_link(self):
        ledger = make_ledger()
        link(ledger, "a", "c", 0)
        fault = ledger.killed("c", 2 * S)  # a has not noticed yet
        ledger.end_fault(fault, 5 * S)
        publish(ledger, "k1", 5 * S + MS)
        deliver(ledger, "k1", 7 * S, "c")
        link(ledger, "a", "c", 6 * S)
        publish(ledger, "k2", 6 * S + MS)
        deliver(ledger, "k2", 7 * S, "c")
        ledger.finish(9 * S)
        assert (ledger.late.count, ledger.latency.count) == (1, 1)

    def test_events_are_late_until_all_devices_are_linked(self):
        ledger = make_ledger(linked_ns=2 * S)
        publish(ledger, "k1", 1 * S)
        publish(ledger, "k2", 3 * S)
        deliver(ledger, "k1", 4 * S, "b")
        deliver(ledger, "k2", 4 * S, "b")
        ledger.finish(9 * S)
        assert (ledger.late.count, ledger.latency.count) == (1, 1)

    def test_rebuilt_events_have_no_latency(self):
        ledger = make_ledger()
        publish(ledger, "k", 1 * S)
        deliver(ledger, "k", 4 * S, "b", rebuild=True)
        ledger.finish(9 * S)
        assert ledger.late.count == ledger.latency.count == 0


def test_old_events_are_removed_but_stay_counted():
    ledger = make_ledger()
    for second in range(300):
        key = f"a/{second}"
        publish(ledger, key, second * S)
        deliver(ledger, key, second * S + MS, "b")
        ledger.evaluate(second * S)
    assert ledger.published_ns("a/0") is None
    assert ledger.published_ns("a/299") == 299 * S
    assert counts(ledger) == (300, 300, 300, 0, 0)
    assert ledger.expired(299 * S) == 240


def test_latencies_after_a_new_link_count_apart_from_the_steady_ones():
    ledger = make_ledger()
    link(ledger, "a", "b", 10 * S)
    for at_s, takes_ms in ((5, 2), (11, 90), (20, 4)):
        publish(ledger, f"a/{at_s}", at_s * S)
        deliver(ledger, f"a/{at_s}", at_s * S + takes_ms * MS, "c")
    ledger.finish(30 * S)
    assert (ledger.steady.count, ledger.steady.max_ns) == (2, 4 * MS)
    assert (ledger.catching_up.count, ledger.catching_up.max_ns) == (1, 90 * MS)
    assert ledger.latency.count == 3
