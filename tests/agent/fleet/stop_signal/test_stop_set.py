"""The set of stops, whatever the order in which a device gets them."""

from itertools import permutations

import pytest

from flockmq_agent.contract.payloads.resources import ORDERS_MAX
from flockmq_agent.fleet.settings.stop_set import Order, StopSet, seen_with


def new(name, *known):
    return Order(name, name.startswith("stop"), seen_with(known))


def old(name, counter, replaces="", operator=""):
    """Return an order of release 0.15.0."""
    return Order(name, name.startswith("stop"), (), replaces, counter, operator)


def set_of(orders):
    stops = StopSet()
    for order in orders:
        stops.add(order)
    return stops


FIRST, OTHER = new("stop-1"), new("stop-2")
GO = new("go-1", FIRST)


@pytest.mark.parametrize(
    ("orders", "is_stopped"),
    [
        ([FIRST, GO], False),
        ([FIRST, OTHER, GO], True),
        ([FIRST, OTHER, GO, new("go-2", OTHER)], False),
        ([FIRST, GO, new("stop-3", GO)], True),
        ([FIRST, new("go-3", new("stop-3", GO))], False),
        ([FIRST, old("go", 2, "stop-1")], False),
        ([old("stop-a", 1), old("stop-b", 2, "stop-a"), old("go", 3, "stop-b")], False),
        ([old("stop", 1, operator="ann"), old("go", 9, operator="ann")], False),
        ([old("stop", 1, operator="bob"), old("go", 9, operator="ann")], True),
        ([old("stop", 1), old("go", 9)], True),
    ],
)
def test_site_is_stopped_while_a_stop_has_not_been_seen_by_a_later_order(orders, is_stopped):
    assert {set_of(each).is_stopped for each in permutations(orders)} == {is_stopped}


def test_listed_go_is_kept_while_it_alone_lifts_a_stop():
    orders = [old("stop", 1), old("go", 2, "stop"), Order("go-2", is_stop=False, seen=("go",))]
    assert not set_of(orders).is_stopped


def test_only_the_last_of_many_orders_is_kept():
    orders = [FIRST]
    for number in range(500):
        orders.append(new(f"{'stop' if number % 2 else 'go'}-{number + 9}", orders[-1]))
    assert list(set_of(orders).orders.values()) == orders[-1:]


def test_full_set_keeps_its_stop():
    stops = set_of([FIRST, *(old(f"go-{n}", n) for n in range(1, 2 * ORDERS_MAX))])
    assert stops.is_stopped
    assert len(stops.orders) == ORDERS_MAX
