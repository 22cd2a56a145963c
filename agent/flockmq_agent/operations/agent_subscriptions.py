"""Remembers what a device's agents subscribe to. This module does no I/O and reads no clock.

An agent may read on one connection, and send its heartbeats on another. Nothing in MQTT links the two, but they end
together. So the subscriptions of a connection without heartbeats count for the agents that have ended with it.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.operations.driven_topics import reads_any
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

FILTERS_MAX: Final = 256
"""How many topic filters are remembered of an agent. A connection with more counts as reading all. An estimate."""
OTHER_ENDS_MAX: Final = 128
"""How many ends of connections without heartbeats are remembered: two minutes of one per second. An estimate."""
TOGETHER_S: Final = 0.25
"""The time within which an ending program closes all its connections. An estimate."""


class AgentSubscriptions:
    """The topic filters of each agent, by its id. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._filters: dict[str, dict[str, None]] = {}
        """The latest come last. Those of earlier connections stay, as an agent may end before it subscribes again."""
        self._ended_s: dict[str, float] = {}
        self._other_ends: deque[tuple[float, Sequence[str]]] = deque(maxlen=OTHER_ENDS_MAX)

    def note(self, agent_id: str, filters: Sequence[str]) -> None:
        """Note the filters of the connection that carries an agent's heartbeats."""
        known = self._filters.setdefault(agent_id, {})
        for topic_filter in _bounded(filters):
            store_newest(known, topic_filter, None, FILTERS_MAX)

    def note_end(self, agent_id: str, now_s: float) -> None:
        """Note that the MQTT connection of an agent's heartbeats has ended."""
        if agent_id in self._filters:
            self._ended_s[agent_id] = now_s

    def note_other_end(self, filters: Sequence[str], now_s: float) -> None:
        """Note that an MQTT connection without heartbeats has ended."""
        self._other_ends.append((now_s, _bounded(filters)))

    def forget(self, agent_id: str) -> None:
        """Forget an agent that has ended on purpose."""
        self._filters.pop(agent_id, None)
        self._ended_s.pop(agent_id, None)

    def may_read(
        self, agent_id: str, topics: Collection[str], silence_s: tuple[float, float] | None
    ) -> bool:
        """Return whether an agent subscribes to one of these topics, or that is unknown, as with `Device.heartbeat`.

        `silence_s` is the span in which a lost agent's timeout ran out. An agent that connects anew for each heartbeat
        shows no end, but has ended within that span.
        """
        if agent_id not in self._filters or reads_any(self._filters[agent_id], topics):
            return True
        ended_s = self._ended_s.get(agent_id, -math.inf)
        from_s, until_s = ended_s - TOGETHER_S, ended_s + TOGETHER_S
        if silence_s is not None and ended_s < silence_s[0]:
            from_s, until_s = silence_s
        return any(
            from_s <= at_s <= until_s and reads_any(filters, topics)
            for at_s, filters in self._other_ends
        )


def _bounded(filters: Sequence[str]) -> Sequence[str]:
    return filters if len(filters) <= FILTERS_MAX else ["#"]
