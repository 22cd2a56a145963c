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
from flockmq_broker.server.migration.host import MigrationError
from flockmq_broker.server.migration.tap import check_filters
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from flockmq_broker.server.migration.channel import MigrationChannel
    from flockmq_broker.server.migration.host import MigrationHost
    from flockmq_broker.server.migration.owned_session import OwnedSession
    from flockmq_broker.server.migration.wire import FilterOffer

__all__ = ["accept_offer", "make_offer"]

_NO_RETAINED = 2 << RETAIN_HANDLING_SHIFT
"""Suppresses retained messages for the added filters, since they would overtake older messages in the backlog."""


async def make_offer(
    host: MigrationHost, channel: MigrationChannel, to: str, offer: FilterOffer
) -> None:
    """Offer filters to the device on which their session continues."""
    try:
        await channel.call(to, offer, None)
    except MigrationError:
        host.lose(offer.name, 0, LossCause.SUBSCRIPTIONS_LEFT, offer.since_ms)


def accept_offer(host: MigrationHost, held: OwnedSession | None, offer: FilterOffer) -> None:
    """Add the offered filters that a session lacks, or raise `MigrationError`."""
    if held is None or (held.session.client_id, held.name.key) != (offer.name, offer.key):
        raise MigrationError("the session is not here")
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
    host.lose(offer.name, 0, LossCause.SUBSCRIBED_APART, offer.since_ms)
    if SUBACK_REFUSED in codes:
        raise MigrationError("the session's filters exceed the subscription limits")
