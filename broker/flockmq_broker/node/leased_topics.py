"""The API for leased messages (`leases.py`), with which a device publishes its commands."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import Lease, with_lease
from flockmq_broker.mesh.wire.traffic_classes import timely_lifetime_ms
from flockmq_broker.server.extension import Extension

if TYPE_CHECKING:
    from flockmq_broker.node.publisher import Publisher
    from flockmq_broker.node.site_filter import SiteFilter
    from flockmq_broker.node.turn import Turn
    from flockmq_broker.server.clients.broker import EmbeddedBroker
    from flockmq_broker.storage.store.commits import Commits


class LeasedTopics(Extension):
    """Publishes a node's leased messages: values, such as commands, that a fallback replaces when they expire."""

    def __init__(
        self,
        publisher: Publisher,
        broker: EmbeddedBroker,
        commits: Commits,
        turn: Turn,
        site_filter: SiteFilter,
    ) -> None:
        self._publisher, self._leases, self._reservations = (
            publisher,
            publisher.leases,
            publisher.reservations,
        )
        self._broker, self._commits, self._turn = broker, commits, turn
        self._site_filter = site_filter

    def start(self) -> None:
        """Load the stored reservations, with which devices reserve the topics of their exclusive commands."""
        self._reservations.start(self._site_filter.site)

    def own(self, topic: str, *, is_exclusive: bool) -> None:
        """Declare, before the start, that this device publishes leased messages on a topic (`ownership.py`).

        On an exclusive topic, no device delivers anything else. The fallback of the first message must then be the
        safest payload: other devices store it, and give it to their subscribers whenever this device is gone.
        """
        self._leases.own(topic, is_exclusive=is_exclusive)
        if is_exclusive:
            self._reservations.reserve(topic)
            self._broker.router.drop_waiting(topic)

    def publish(self, topic: str, payload: bytes, left_ms: int, fallback: bytes) -> None:
        """Publish a value that holds for a limited time, at QoS 0. Clients here get it during this call.

        Args:
            topic: A valid topic name outside the topic contract, or below `local/`.
            payload: The value.
            left_ms: How long it holds, from 1 to an hour. It is not delivered afterwards.
            fallback: What each device gives its subscribers when that time ends without a newer value: UTF-8 text of
                at most 1 KiB.
        """
        self._commits.uses_thread = True
        lease = Lease(left_ms, time.monotonic_ns() // MS + left_ms, fallback)
        is_local, lifetime_ms = topic.startswith("local/"), timely_lifetime_ms(left_ms)
        self._publisher.publish_now(topic, payload, with_lease(lease), lifetime_ms, local=is_local)
        self._leases.hold_own(topic, payload, lease)
        self._reservations.on_own_lease(topic, fallback)
        self._turn.let_clients_run()

    def other_writers(self, topic: str) -> list[str]:
        """Describe who else has written an own topic in the last minute, such as "the command of r2".

        Writers whose messages another device has refused are not listed; that device reports them.
        """
        return self._leases.other_writers(topic)

    def end_ns(self, topic: str) -> int:
        """Return when the newest leased message of a topic ends or has ended; 0 if there was none."""
        return self._leases.end_ns(topic)

    def subscribed(self) -> list[tuple[str, str]]:
        """Return owner and topic of the leased topics that a client of this device subscribes to."""
        owned = ((state.ownership.owner, topic) for topic, state in self._leases.by_topic.items())
        match = self._broker.trie.match
        return [(owner, topic) for owner, topic in owned if owner and match(topic)[0]]
