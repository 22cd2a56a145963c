"""Publishes the broker's statistics on `$SYS`, with Mosquitto's topics and formats, for monitoring tools.

A subscriber gets all values at once, as retained messages, and then the changed values every INTERVAL_S. Without a
subscriber there is no timer. Rates begin as the average since the start, and become moving averages over the last
minutes while there is a subscriber. The values stay on this device.

Source: mosquitto(8), "Broker status".
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any, Final, Protocol

from flockmq.version import version
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.sessions.trie import Trie
    from flockmq_broker.server.ingress import Ingress
    from flockmq_broker.server.statistics import Counters

ROOT: Final = "$SYS"
INTERVAL_S: Final = 10.0
"""Mosquitto's `sys_interval`."""
_MINUTES: Final = (1, 5, 15)


class MonitoredSessions(Protocol):
    """The part of the router's interface that `SysTopics` uses."""

    ingress: Ingress
    counters: Counters
    sessions: dict[str, Session]
    trie: Trie[Any]
    cursor_filters: int
    connected: int
    connected_max: int

    def route(self, topic: str, payload: bytes, qos: int, *, retained: bool = False) -> None:
        """Deliver a message to the sessions that subscribed to its topic."""


class SysTopics:
    """The `$SYS` topics of one broker."""

    def __init__(self, router: MonitoredSessions) -> None:
        self._router = router
        self._since_s: float | None = None  # when the broker started
        self._values: dict[str, str] = {}
        self._last_counts: dict[str, int] = {}
        self._rates: dict[str, float] = {}
        self._timer: asyncio.TimerHandle | None = None  # while there is a subscriber

    def start(self) -> None:
        """Start the broker's uptime, and publish changes if a restored session has subscribed."""
        self._since_s = asyncio.get_running_loop().time()
        if self._router.trie.has_first_level(ROOT):
            self._observe(self._since_s)

    def close(self) -> None:
        """Stop publishing."""
        if self._timer is not None:
            self._timer.cancel()

    def matching(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of the values that match a new subscription, and keep publishing changes."""
        if not topic_filter.startswith(ROOT) or self._since_s is None:
            return []
        if self._timer is None:
            self._observe(self._since_s)
        matches = topic_matcher(topic_filter)
        return [(topic, text.encode(), 0) for topic, text in self._values.items() if matches(topic)]

    def _observe(self, since_s: float) -> None:
        self._values = self._current_values(since_s)
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._tick)

    def _tick(self) -> None:
        if not self._router.trie.has_first_level(ROOT):
            self._timer = None
            self._last_counts.clear()
            self._rates.clear()
            return
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._tick)
        before, self._values = self._values, self._current_values(self._since_s or 0.0)
        for topic, text in self._values.items():
            if before.get(topic) != text:
                self._router.route(topic, text.encode(), 0)
        self._router.ingress.request_flush()

    def _current_values(self, since_s: float) -> dict[str, str]:
        router, uptime_s = self._router, asyncio.get_running_loop().time() - since_s
        counters, sessions = router.counters, router.sessions.values()
        waiting = sum(session.waiting for session in sessions)
        counts = {
            "messages/received": counters.packets_in,
            "messages/sent": counters.packets_out,
            "publish/messages/received": counters.messages_in,
            "publish/messages/sent": counters.messages_out,
            "publish/messages/dropped": counters.shed
            + counters.dropped_offline
            + counters.refused
            + counters.unfit,
            "bytes/received": counters.bytes_in,
            "bytes/sent": counters.bytes_out,
        }
        figures = {
            "version": f"flockmq version {version()}",
            "uptime": f"{uptime_s:.0f} seconds",
            "clients/total": len(sessions),
            "clients/connected": router.connected,
            "clients/disconnected": len(sessions) - router.connected,
            "clients/maximum": router.connected_max,
            "subscriptions/count": router.trie.count - router.cursor_filters,
            "retained messages/count": router.ingress.retained_count(),
            "store/messages/count": waiting,
            "store/messages/bytes": sum(session.queued_bytes for session in sessions),
            **counts,
            **self._load(counts, uptime_s),
        }
        return {f"{ROOT}/broker/{name}": str(figure) for name, figure in figures.items()}

    def _load(self, counts: dict[str, int], uptime_s: float) -> dict[str, str]:
        """Return the moving averages of the counts, per minute. Their topics have no level `messages` for publishes."""
        load: dict[str, str] = {}
        for name, count in counts.items():
            before = self._last_counts.get(name)
            for minutes in _MINUTES:
                topic = f"load/{name.replace('publish/messages', 'publish')}/{minutes}min"
                if before is None:
                    rate = count * 60 / max(uptime_s, 60.0)
                else:
                    old = math.exp(-INTERVAL_S / (60 * minutes))
                    rate = old * self._rates[topic] + (1 - old) * (count - before) * 60 / INTERVAL_S
                self._rates[topic] = rate
                load[topic] = f"{rate:.2f}"
        self._last_counts = counts
        return load
