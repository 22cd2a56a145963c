"""Merges the subscriptions of a session that continued on two devices, as in a network partition.

The device whose session is superseded offers its filters to the winning device, if that may lack some. The winner adds
the missing filters, except those that its client has unsubscribed from. Both devices record possible losses: the loser
if its offer is not accepted, and the winner because the added filters lack their earlier messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mqtt.client_packets import QOS_MASK, RETAIN_HANDLING_SHIFT
from flockmq_broker.mqtt.packets import SUBACK_REFUSED
from flockmq_broker.server.migration.host import NotMoved
from flockmq_broker.server.migration.tap import check_filters
from flockmq_broker.storage.delivery_log.losses import Cause

if TYPE_CHECKING:
    from flockmq_broker.server.migration.channel import Channel
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.local_session import Held
    from flockmq_broker.server.migration.wire import Offer

__all__ = ["make_offer", "take_offer"]

_NO_RETAINED = 2 << RETAIN_HANDLING_SHIFT
"""Suppresses retained messages for the added filters, since they would overtake older messages in the backlog."""


async def make_offer(host: Host, channel: Channel, to: str, offer: Offer) -> None:
    """Offer filters to the device on which their session continues."""
    try:
        await channel.call(to, offer, None)
    except NotMoved:
        host.lose(offer.name, 0, Cause.SUBSCRIPTIONS_LEFT, offer.since_ms)


def take_offer(host: Host, held: Held | None, offer: Offer) -> None:
    """Add the offered filters that a session lacks, or raise `MigrationError`."""
    if held is None or (held.session.client_id, held.name.key) != (offer.name, offer.key):
        raise NotMoved("the session is not here")
    session, existing = held.session, held.session.subscriptions
    new = {
        each: options
        for each, options in offer.filters.items()
        if (each not in existing or existing[each] & QOS_MASK < options & QOS_MASK)
        and text_hash(each) not in held.ended
    }
    if not new:
        return
    check_filters(host.router, new, 1.0)
    codes = [host.router.subscribe(session, each, new[each] | _NO_RETAINED) for each in new]
    host.lose(offer.name, 0, Cause.SUBSCRIBED_APART, offer.since_ms)
    if SUBACK_REFUSED in codes:
        raise NotMoved("the session's filters exceed the subscription limits")
