"""Publishes the state of this device's links and deletes stale link topics, as `link_updates.py` decides."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.messages import Link
from flockmq_agent.fleet.telemetry.link_updates import LinkState, LinkUpdates
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World


class LinkTopics:
    """The link topics that one device writes.

    Args:
        local_device: This device.
        world: The device's world.
    """

    def __init__(self, local_device: LocalDevice, world: World) -> None:
        self._local_device = local_device
        self._world = world
        self._updates = LinkUpdates(local_device.device)

    def publish_changes(self) -> None:
        """Publish changed links and delete stale ones. Called every few seconds."""
        world = self._world.snapshot()
        peers = self._local_device.node.neighbour_statistics()
        for link in self._updates.changes(peers, world, time.monotonic()):
            self._publish(link)
        for device, neighbour in self._updates.stale(world, time.monotonic_ns()):
            self._local_device.delete(self._topic(device, neighbour))

    def publish_down(self, peer: str) -> None:
        """Publish that the link to `peer` is down."""
        self._publish(LinkState(peer, "down", None))

    def _topic(self, device: str, neighbour: str) -> str:
        site = self._local_device.site
        return topic_names.link_topic(site=site, device=device, neighbour=neighbour)

    def _publish(self, link: LinkState) -> None:
        if topic_names.is_id(link.peer):
            message = Link(state=link.state, rtt_ms=link.rtt_ms, at_ms=self._local_device.now_ms())
            self._local_device.publish(self._topic(self._local_device.device, link.peer), message)
