"""When the next value of a topic of interest is overdue, and when datagrams alone suffice for it."""

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.tables.arrivals import DISTRUST_MS, OVERDUE_MS, Arrivals

DUE_NS = OVERDUE_MS * MS


def test_value_is_overdue_once_after_the_last_datagram_or_link_copy():
    for arrive in Arrivals.on_datagram, Arrivals.on_link_copy:
        arrivals = Arrivals()
        assert arrivals.next_ns() is None
        timers = [arrive(arrivals, key, now_ns) for key, now_ns in ((1, 0), (1, 10), (2, 20))]
        assert (timers, arrivals.next_ns()) == ([True, False, True], DUE_NS + 10)
        overdue = [arrivals.take_overdue(DUE_NS + late_ns) for late_ns in (9, 10, 11)]
        assert (overdue, arrivals.next_ns()) == ([[], [1], []], DUE_NS + 20)


def test_copies_from_a_link_are_not_awaited_while_datagrams_arrive():
    arrivals = Arrivals()
    assert not arrivals.needs_no_link(1)
    arrivals.on_datagram(1, 0)
    assert not arrivals.on_link_copy(1, 0)
    arrivals.on_datagram(1, DUE_NS)
    assert not arrivals.take_overdue(DUE_NS + 1)
    assert arrivals.needs_no_link(1)


def test_topic_needs_the_links_for_a_while_after_an_overdue_datagram():
    arrivals = Arrivals()
    arrivals.on_datagram(1, 0)
    arrivals.take_overdue(DUE_NS)
    end_ns = DUE_NS + DISTRUST_MS * MS
    for now_ns in end_ns - 1, end_ns:
        arrivals.on_datagram(1, now_ns)
        arrivals.end_distrust(now_ns)
        assert arrivals.needs_no_link(1) == (now_ns == end_ns)
