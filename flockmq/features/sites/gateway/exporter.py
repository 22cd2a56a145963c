"""Site exporter: sends this site's messages to the remote sites that subscribe to them. This module does no I/O.

A remote subscriber is a gateway of another site, such as `south/till-1`; a split site has several. A subscriber
receives the current state, then all changes. It receives the full state again whenever `since` changes in its
subscription interest, and after each new connection to the backbone, so neither the broker nor the other gateway has to
remember anything. An interest expires after INTEREST_LIFETIME_MS unless the subscriber refreshes it.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.sites.gateway.outbox import ConflatingOutbox, SiteMessage
from flockmq.features.sites.messages import PREFIX, SubscriptionInterest, decode_interest
from flockmq_broker.api.node import MS, remember
from flockmq_broker.api.runtime import TokenBucket
from flockmq_broker.api.topics import classify, is_id, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

INTEREST_LIFETIME_MS: Final = 600_000
"""Lifetime of a remote subscription interest. Subscribers refresh it three times within this period."""
REMOTE_SUBSCRIBERS_MAX: Final = 1_000
"""Maximum number of remote gateways that subscribe to one site: three times the 300 shops of the largest planned fleet.
"""
GATEWAYS_MAX: Final = 8
"""Maximum number of subscribing gateways from one remote site. Two are usual, and a single site must not use up
REMOTE_SUBSCRIBERS_MAX."""
MATCHERS_MAX: Final = 256
"""Maximum number of distinct filters that are matched. Beyond it, all topics are exported, because matching each topic
against the filters of a thousand sites would take too long."""
STATE_PAUSE_MS: Final = 500
"""Minimum interval between two scans of the site's full state, however often it is requested."""


class _RemoteSubscriber(NamedTuple):
    interest: SubscriptionInterest
    until_ns: int


class SiteExporter:
    """Exports this site's messages to remote subscribers.

    Args:
        site: This site's name.
        current: Returns the current messages of the site that match a filter, deletions included.
        bytes_s_max: Rate limit in bytes per second (a token bucket), averaged over a few seconds.
    """

    def __init__(
        self,
        site: str,
        current: Callable[[str], Iterable[SiteMessage]],
        bytes_s_max: float,
    ) -> None:
        self.invalid = 0
        """Number of malformed subscription interests received."""
        self._prefix = f"{PREFIX}{site}/"
        self._current = current
        self._bucket = TokenBucket(bytes_s_max, bytes_s_max)
        self._subscribers: dict[str, _RemoteSubscriber] = {}
        self._filter_counts: Counter[str] = Counter()
        """Number of subscribers for each filter."""
        self._matchers: dict[str, Callable[[str], object]] = {}
        """The topic matcher of each filter."""
        self._pending_state: dict[str, Callable[[str], object]] = {}
        """The filters whose current state has yet to be sent, with their matchers."""
        self._state_ns = 0
        self._outbox = ConflatingOutbox()
        self._is_exported: dict[str, bool] = {}
        """Cache of whether each topic is exported; cleared when the set of filters changes."""

    @property
    def subscribers(self) -> list[str]:
        """The remote subscribers, each as `site/gateway`."""
        return sorted(self._subscribers)

    @property
    def skipped(self) -> int:
        """Number of messages dropped because the export rate was exceeded."""
        return self._outbox.skipped

    def restart(self) -> None:
        """Drop all state. The backbone resends the retained interests on a new connection."""
        for table in (
            self._subscribers,
            self._filter_counts,
            self._matchers,
            self._pending_state,
            self._is_exported,
        ):
            table.clear()
        self._outbox.clear()

    def repeat(self) -> None:
        """Resend the full state, after a period in which nothing was exported."""
        self._outbox.clear()
        self._pending_state.update(self._matchers)

    def on_interest(self, subscriber: str, payload: bytes, now_ns: int) -> None:
        """Handle a remote gateway's subscription interest. An empty payload withdraws the interest."""
        site, _, gateway = subscriber.partition("/")
        interest = decode_interest(payload) if payload and is_id(site) and is_id(gateway) else None
        if interest is None or not all(
            topic_filter.startswith(self._prefix) for topic_filter in interest.filters
        ):
            self._forget(subscriber)
            self.invalid += bool(payload)
            return
        before = self._subscribers.get(subscriber)
        if before is None:
            same_site = [
                subscriber for subscriber in self._subscribers if subscriber.startswith(f"{site}/")
            ]
            if len(same_site) >= GATEWAYS_MAX:
                self._forget(
                    min(same_site, key=lambda subscriber: self._subscribers[subscriber].until_ns)
                )
            elif len(self._subscribers) >= REMOTE_SUBSCRIBERS_MAX:
                return
        if before is None or before.interest != interest:
            self._forget(subscriber)
            self._filter_counts.update(interest.filters)
            for topic_filter in interest.filters:
                if topic_filter not in self._matchers:
                    self._matchers[topic_filter] = topic_matcher(topic_filter)
                    self._is_exported.clear()
                self._pending_state[topic_filter] = self._matchers[topic_filter]
        self._subscribers[subscriber] = _RemoteSubscriber(
            interest, now_ns + INTEREST_LIFETIME_MS * MS
        )

    def _forget(self, subscriber: str) -> None:
        before = self._subscribers.pop(subscriber, None)
        for topic_filter in () if before is None else before.interest.filters:
            self._filter_counts[topic_filter] -= 1
            if not self._filter_counts[topic_filter]:
                del self._filter_counts[topic_filter], self._matchers[topic_filter]
                self._pending_state.pop(topic_filter, None)
                self._is_exported.clear()

    def on_message(self, topic: str, payload: bytes, now_ns: int, clock: int = 0) -> None:
        """Queue a local message if a remote site subscribes to it. `clock` is set for retained values."""
        if not self._subscribers:
            return
        is_exported = self._is_exported.get(topic)
        if is_exported is None:
            is_exported = remember(self._is_exported, topic, self._should_export(topic))
        if is_exported:
            self._outbox.put(SiteMessage(topic, payload, clock), now_ns)

    def take(self, now_ns: int, capacity_bytes: float) -> list[SiteMessage]:
        """Return what to publish at the backbone now."""
        self._bucket.refill(now_ns / 1e9)
        if self._pending_state and now_ns >= self._state_ns:
            self._state_ns = now_ns + STATE_PAUSE_MS * MS
            pending, self._pending_state = self._pending_state, {}
            for topic, payload, clock in self._current(f"{self._prefix}#"):
                # A queued message is at least as new, because the world is updated after the gateway.
                if _matches(topic, pending) and not self._outbox.holds(topic):
                    self.on_message(topic, payload, now_ns, clock)
        if not self._outbox:
            return []
        messages = self._outbox.take(now_ns, min(self._bucket.tokens, capacity_bytes))
        self._bucket.spend(sum(message.size_bytes for message in messages))
        return messages

    def expire(self, now_ns: int) -> None:
        """Remove the subscribers that have not refreshed their interest in time."""
        for subscriber in [
            name for name, entry in self._subscribers.items() if entry.until_ns <= now_ns
        ]:
            self._forget(subscriber)

    def _should_export(self, topic: str) -> bool:
        if not topic.startswith(self._prefix) or classify(topic).stays_in_site:
            return False
        return _matches(topic, self._matchers)


def _matches(topic: str, matchers: Mapping[str, Callable[[str], object]]) -> bool:
    return len(matchers) > MATCHERS_MAX or any(matcher(topic) for matcher in matchers.values())
