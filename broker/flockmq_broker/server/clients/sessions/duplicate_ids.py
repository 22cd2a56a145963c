"""Detects duplicate client ids: clients that keep disconnecting each other by taking over one session.

This is the most frequent fault of boards that run the same program. A client that reconnects before its old connection
is found dead also takes over its session, but rarely several times a minute.
"""

import asyncio
from collections import OrderedDict
from typing import Final

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.statistics import Counters

logger = get_logger(__name__)

_TAKEOVERS_TO_REPORT: Final = 5
"""Takeovers of one client id after which it is reported. The value is an estimate."""
_WINDOW_S: Final = 60.0
"""The window in which takeovers are counted. Boards reconnect after one to five seconds."""
_IDS_MAX: Final = 100
"""Maximum tracked client ids; LRU eviction. The value is an estimate."""


class DuplicateIdDetector:
    """Counts session takeovers per client id at one broker."""

    def __init__(self, counters: Counters) -> None:
        self._counters = counters
        self._taken_over: OrderedDict[str, tuple[float, int]] = OrderedDict()
        """By client id: the start of its window, and the number of takeovers since then."""

    def on_taken_over(self, client_id: str) -> None:
        """Count a connection that has ended because its client id has connected again."""
        now_s = asyncio.get_running_loop().time()
        since_s, times = self._taken_over.pop(client_id, (now_s, 0))
        if now_s - since_s > _WINDOW_S:
            since_s, times = now_s, 0
        store_newest(self._taken_over, client_id, (since_s, times + 1), _IDS_MAX)
        if times + 1 == _TAKEOVERS_TO_REPORT:
            self._counters.shared_ids += 1
            self._counters.last_shared_id = client_id
            logger.warning(
                "several clients have the id %r, so they disconnect each other; give each one its own",
                client_id,
            )
