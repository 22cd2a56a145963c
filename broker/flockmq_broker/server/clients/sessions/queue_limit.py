"""Keeps the queues of all sessions together within the broker's memory limit."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)


def limit_queues(
    sessions: Mapping[str, Session],
    bytes_max: int,
    record_loss: Callable[[Session, int, LossCause], None],
    remove: Callable[[Session], None],
) -> bool:
    """Return whether memory is short. If so, divert messages to the log, and drop some if that is not enough."""
    if _queued_bytes(sessions) <= bytes_max // 2:
        return False
    for session in sessions.values():
        if session.queue.messages:
            session.uses_log = True
    while _queued_bytes(sessions) > bytes_max:
        longest = max(sessions.values(), key=lambda session: session.queued_bytes)
        if longest.queue.drop_expired():
            continue
        if longest.output is not None:
            longest.cut_off("all queues together are full, and its queue is the longest")
        if longest.client_id not in sessions:
            continue
        if longest.queue.messages:
            record_loss(longest, longest.queue.drop_older_half(), LossCause.MEMORY_FULL)
        else:
            record_loss(longest, longest.unacknowledged, LossCause.MEMORY_FULL)
            logger.warning(
                "removing the session of %s: too many messages are in flight", longest.client_id
            )
            remove(longest)
    return True


def _queued_bytes(sessions: Mapping[str, Session]) -> int:
    return sum(session.queued_bytes for session in sessions.values())
