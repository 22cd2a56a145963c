"""Adds the filters of a client's other session to a local one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mqtt.client_packets import QOS_MASK, RETAIN_HANDLING_SHIFT
from flockmq_broker.mqtt.packets import SUBACK_REFUSED
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.tap import check_filters
from flockmq_broker.server.clients.routing import subscriptions

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.owned_session import OwnedSession
    from flockmq_broker.optional.migration.wire import Filters

_NO_RETAINED = 2 << RETAIN_HANDLING_SHIFT
"""Suppresses retained messages for the added filters, since the other session has sent them."""


def add_filters(host: MigrationHost, owned: OwnedSession, filters: Filters, epoch: int = 0) -> bool:
    """Add the filters that a session lacks, unless they have ended since `epoch`. Return whether there were any.

    Raises:
        MigrationError: The filters are invalid, or exceed the subscription limits.
    """
    session, existing = owned.session, owned.session.subscriptions
    new = {
        topic_filter: options
        for topic_filter, options in filters.items()
        if (topic_filter not in existing or existing[topic_filter] & QOS_MASK < options & QOS_MASK)
        and not owned.tracker.history.has_ended(topic_filter, epoch)
    }
    if not new:
        return False
    check_filters(host.router, new, 1.0)
    codes = [
        subscriptions.subscribe(
            host.router, session, topic_filter, new[topic_filter] | _NO_RETAINED
        )
        for topic_filter in new
    ]
    if SUBACK_REFUSED in codes:
        raise MigrationError("the session's filters exceed the subscription limits")
    return True
