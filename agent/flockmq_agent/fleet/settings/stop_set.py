"""The stops of a site, as a set. It does no I/O.

Each `swarm stop` and `go` is an *order*: a signed value of the setting `flockmq-stop`, which lists the earlier orders
that its sender has seen. The site is stopped while there is a stop that no order lists. So no clock decides.

A setting's topic retains only one value. Each order therefore also has a topic of its own, until a later order lists
it. The lists are cumulative, so the newest order alone lifts the stop of a rover that has been away for long.
"""

from __future__ import annotations

from itertools import chain, zip_longest
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.payloads.resources import ORDERS_MAX
from flockmq_agent.core.interfaces.commissioning import STOP_ORDER, STOP_SETTING
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.fleet.settings.setting import SEEN_MAX, read_setting
from flockmq_agent.fleet.settings.unconfirmed import ID_CHARACTERS
from flockmq_broker.api.topics import is_id, topic_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable


class Order(NamedTuple):
    """One stop, or one `go`."""

    id: str
    """The beginning of its digest."""
    is_stop: bool
    seen: tuple[str, ...] = ()
    """The ids of the earlier orders that its sender has seen, newest first."""
    replaces: str = ""
    """The id of the value that it has replaced on the setting's topic."""
    counter: int = 0
    operator: str = ""
    """Empty unless its signature has been verified."""
    payload: bytes = b""
    present: tuple[str, ...] = ()
    sent_at: str = ""
    """See the fields of `Setting` with these names."""

    def supersedes(self, other: Order) -> bool:
        """Return whether this order's sender knew of the other order."""
        if other.id == self.replaces or other.id in self.seen:
            return True
        # Stored orders from before 0.16.0 list nothing, but each operator's counters rise.
        is_same_operator = bool(self.operator) and self.operator == other.operator
        return not self.seen and is_same_operator and other.counter < self.counter


def means_stop(value: object) -> bool:
    """Return whether a value of the setting is a stop."""
    return value not in (None, False)


def read_order(site: str, payload: bytes) -> Order:
    """Decode an order, without verifying its signature.

    Raises:
        ManifestSignatureError: It is not a document.
        SettingError: It is not an order for this site.
    """
    document = read_document(None, "", payload)
    setting = read_setting(document.data)
    if (setting.site, setting.key) != (site, STOP_SETTING):
        raise SettingError(f"it is for {setting.key} of site {setting.site}")
    return Order(
        document.version.sha256[:ID_CHARACTERS],
        means_stop(setting.read()),
        setting.seen,
        setting.replaces[:ID_CHARACTERS],
        setting.counter,
        payload=payload,
        present=setting.present,
        sent_at=setting.sent_at,
    )


def order_topic(site: str, order_id: str) -> str:
    """Return the topic that retains an order."""
    return topic_names.unconfirmed_topic(site=site, digest=order_id, name=STOP_ORDER)


def order_filter(site: str = "+") -> str:
    """Return the filter for the topics of all orders."""
    return f"flock/v1/{site}/unconfirmed-setting/+/{STOP_ORDER}"


def seen_with(orders: Iterable[Order]) -> tuple[str, ...]:
    """Return the list for a new order whose sender has these orders."""
    lists = [(order.id, order.replaces, *order.seen) for order in orders]
    newest_first = chain.from_iterable(zip_longest(*lists, fillvalue=""))
    return tuple(dict.fromkeys(filter(is_id, newest_first)))[:SEEN_MAX]


class StopSet:
    """The orders that one device knows, without those that no longer matter."""

    def __init__(self) -> None:
        self.orders: dict[str, Order] = {}
        """By id."""
        self.in_force: set[str] = set()
        """The ids of the stops that no order supersedes."""

    @property
    def is_stopped(self) -> bool:
        """Whether a stop is in force."""
        return bool(self.in_force)

    def has_seen(self, order_id: str) -> bool:
        """Return whether an order is known, or is listed by a known one."""
        orders = self.orders
        return order_id in orders or any(order_id in order.seen for order in orders.values())

    def add(self, new: Order) -> None:
        """Add an order, and forget those that it makes needless."""
        orders = self.orders
        orders[new.id] = new
        in_force = _stops_in_force(orders.values())
        for order in sorted(orders.values(), key=lambda order: order.counter):
            others = [other for other in orders.values() if other is not order]
            is_listed = any(order.id in other.seen for other in others)
            if is_listed and _stops_in_force(others) == in_force:
                del orders[order.id]
        if len(orders) > ORDERS_MAX:
            oldest = min(orders.values(), key=lambda order: (order.id in in_force, order.counter))
            del orders[oldest.id]
        self.in_force = _stops_in_force(orders.values())


def _stops_in_force(orders: Collection[Order]) -> set[str]:
    return {
        order.id
        for order in orders
        if order.is_stop and not any(other.supersedes(order) for other in orders)
    }
