"""What the parts of a device can ask and decide about a node's retained values."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.topics.retained_values import retained_values

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.publisher import FindCurrent, Publisher
    from flockmq_broker.server.clients.broker import EmbeddedBroker


class RetainedView:
    """The retained values that all devices share, and those that a new subscription gets beside them."""

    def __init__(
        self, device: str, mesh: Mesh, broker: EmbeddedBroker, publisher: Publisher
    ) -> None:
        self._device, self._mesh, self._broker, self._publisher = device, mesh, broker, publisher

    def entries(self, topic_filter: str) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of the retained values that all devices share, deleted ones with b""."""
        site = self._broker.site
        return retained_values(self._mesh.retained, topic_filter, site=site, deleted=True)

    def properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of a retained value; empty if there are none."""
        return self._publisher.stored_properties(topic)

    def clock(self, topic: str) -> int:
        """Return the hybrid clock of a retained value that all devices share; 0 if there never was one."""
        return entry.clock if (entry := self._mesh.retained.get(topic)) else 0

    def has_room(self, topic: str, payload: bytes, properties: bytes = b"") -> bool:
        """Return whether the quotas allow this device to retain a value that all devices share."""
        return self._mesh.retained.has_room(topic, payload, properties, self._device)

    def has_revoked_proof(self, topic: str) -> bool:
        """Return whether a retained value cannot be passed on, because its origin is revoked."""
        return self._mesh.has_revoked_proof(topic)

    def is_awaited(self, topic: str) -> bool:
        """Return whether the topic has a large retained value whose payload has not arrived here yet."""
        return topic in self._mesh.retained.missing

    def show_current(self, find: FindCurrent, clock_of: Callable[[str], int] = lambda _: 0) -> None:
        """Register `find`, whose results for a new subscription's filter are sent as if they were retained.

        `clock_of` returns the hybrid clock of a topic's value, or 0. Clients get it as the user property `at_ms`.
        """
        self._publisher.find_current, self._publisher.current_clock = find, clock_of

    def withhold(self, is_outdated: Callable[[str], bool]) -> None:
        """Keep the retained values of some topics from new MQTT subscriptions, until `release`."""
        self._broker.router.is_outdated = is_outdated

    def release(self) -> None:
        """Stop withholding values, and send those that are still current."""
        self._broker.router.release_values()
