"""Asks a replica holder to drop a replica that nobody needs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.optional.migration.host import MigrationError

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.channel import MigrationChannel
    from flockmq_broker.optional.migration.wire import ReleaseRequest

logger = get_logger(__name__)


async def release_replica(channel: MigrationChannel, device: str, request: ReleaseRequest) -> None:
    """Send the request once. A replica that stays is merged into the client's next session, or expires."""
    try:
        await channel.call(device, request, bool)
    except MigrationError as error:
        logger.debug("a replica on %s is not released: %s", device, error)
