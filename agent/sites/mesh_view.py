"""What a gateway reads of its own mesh: `SiteView` for a running device."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq.agent.sites.messages import Summary, Wanted, decode_wanted
from flockmq.agent.sites.outbox import Message
from flockmq.agent.sites.summary import summarise
from flockmq.broker.topic_names import topic_matcher, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq.agent.publishing.local_device import LocalDevice
    from flockmq.agent.world.world import World

__all__ = ["MeshView"]


class MeshView:
    """The mesh of one device.

    Args:
        here: This device.
        world: The device's world.
        revoked: Returns the site's revoked devices.
    """

    def __init__(
        self, here: LocalDevice, world: World, revoked: Callable[[], frozenset[str]]
    ) -> None:
        self._revoked = revoked
        self._here = here
        self._world = world
        self._wanted_prefix = wanted_topic(site=here.site, device="x")[:-1]

    def current(self, topic_filter: str) -> Iterator[Message]:
        """See `SiteView.current`."""
        node = self._here.node
        for topic, payload, _ in node.retained_entries(topic_filter):
            yield Message(topic, payload, node.retained_clock(topic))
        now_ns = time.monotonic_ns()
        matches = topic_matcher(topic_filter)
        for topic, payload in self._world.obstacle_events(now_ns):
            if matches(topic):
                yield Message(topic, payload)

    def wanted(self) -> dict[str, Wanted]:
        """See `SiteView.wanted`."""
        found = {}
        states: dict[str, str] | None = None
        for topic, payload, _ in self._here.node.retained_entries(f"{self._wanted_prefix}+"):
            wanted = decode_wanted(payload) if payload else None
            if wanted is None or not wanted.filters:
                continue
            states = states or self._world.snapshot().states(time.monotonic_ns())
            device = topic.removeprefix(self._wanted_prefix)
            if states.get(device) == "up":
                found[device] = wanted
        return found

    def summary(self) -> Summary:
        """See `SiteView.summary`."""
        return summarise(self._world.snapshot(), time.monotonic_ns(), self._here.now_ms())

    def is_revoked(self, device: str) -> bool:
        """See `SiteView.is_revoked`."""
        return device in self._revoked()

    def knows(self, device: str) -> bool:
        """See `SiteView.knows`."""
        return device in self._world.snapshot().states(time.monotonic_ns())
