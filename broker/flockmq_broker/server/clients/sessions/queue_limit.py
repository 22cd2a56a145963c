"""Keeps the queues of all sessions together within the broker's memory limit."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.router import Router

__all__ = ["QueueMemoryLimit"]

logger = get_logger(__name__)


class QueueMemoryLimit:
    """The memory limit of one broker's queues."""

    def __init__(self, router: Router) -> None:
        self._router = router

    def enforce(self) -> None:
        """Divert waiting messages to the log while memory is short, and drop some if that is not enough."""
        router = self._router
        bytes_max = router.limits.queued_bytes_max
        is_short = self._queued_bytes() > bytes_max // 2
        router.copies_max = 0 if is_short else router.limits.copies_max
        if not is_short:
            return
        for session in router.sessions.values():
            if session.queue.messages:
                session.uses_log = True
        while self._queued_bytes() > bytes_max:
            longest = max(router.sessions.values(), key=lambda session: session.queued_bytes)
            if longest.queue.drop_expired():
                continue
            if longest.output is not None:
                longest.cut_off("all queues together are full, and its queue is the longest")
            if longest.client_id not in router.sessions:
                continue
            if longest.queue.messages:
                router.record_loss(longest, longest.queue.drop_older_half(), LossCause.MEMORY_FULL)
            else:
                router.record_loss(longest, longest.unacknowledged, LossCause.MEMORY_FULL)
                logger.warning(
                    "removing the session of %s: too much is in flight", longest.client_id
                )
                router.remove_session(longest)

    def _queued_bytes(self) -> int:
        return sum(session.queued_bytes for session in self._router.sessions.values())
