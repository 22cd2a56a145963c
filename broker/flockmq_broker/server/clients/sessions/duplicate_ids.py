"""Notices clients that throw each other out all the time, because they have the same client id.

This is the most frequent fault of boards that run the same program. A client that returns before its last connection is
found dead also throws that out, but rarely several times a minute.
"""

import asyncio
from collections import OrderedDict
from typing import Final

from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.statistics import Counters

logger = get_logger(__name__)

_TIMES: Final = 5
"""How often a client id is taken over before it is reported. Guess."""
_WITHIN_S: Final = 60.0
"""In this time. Boards connect again after one to five seconds."""
_IDS_MAX: Final = 100
"""Client ids that are watched; the one taken over longest ago is forgotten first. Guess."""


class SharedIds:
    """The client ids that one broker's clients have taken over from each other."""

    def __init__(self, counters: Counters) -> None:
        self._counters = counters
        self._taken_over: OrderedDict[str, tuple[float, int]] = OrderedDict()
        """By client id: since when, and how often."""

    def on_taken_over(self, client_id: str) -> None:
        """Count a connection that has ended because its client id has connected again."""
        now_s = asyncio.get_running_loop().time()
        since_s, times = self._taken_over.pop(client_id, (now_s, 0))
        if now_s - since_s > _WITHIN_S:
            since_s, times = now_s, 0
        self._taken_over[client_id] = since_s, times + 1
        if len(self._taken_over) > _IDS_MAX:
            self._taken_over.popitem(last=False)
        if times + 1 == _TIMES:
            self._counters.shared_ids += 1
            self._counters.last_shared_id = client_id
            logger.warning(
                "several clients have the id %r, so they throw each other out; give each one its own",
                client_id,
            )
