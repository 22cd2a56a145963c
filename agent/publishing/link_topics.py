"""Publishes the state of this device's links, and deletes the link topics of devices that are gone.

`link_updates.py` decides what to publish and when. `flockmq fleet remove` deletes a device's topics through
REMOVE_TOPIC, which any program that may write there can use.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from flockmq.agent.messages import Link
from flockmq.agent.publishing.home_assistant import home_assistant_topics
from flockmq.agent.world.link_updates import LinkState, LinkUpdates
from flockmq.broker import topic_names

if TYPE_CHECKING:
    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.world.world import World

__all__ = ["LinkTopics"]


class LinkTopics:
    """The link topics that one device writes.

    Args:
        publisher: The device's publisher.
        world: The device's world.
    """

    def __init__(self, publisher: Publisher, world: World) -> None:
        self._publisher = publisher
        self._world = world
        self._updates = LinkUpdates(publisher.device)

    def publish_changes(self) -> None:
        """Publish links that have changed and delete outdated ones; called every few seconds."""
        world = self._world.snapshot()
        peers = self._publisher.node.statistics().mesh.peers
        for link in self._updates.changes(peers, world, time.monotonic()):
            self._publish(link)
        for device, neighbour in self._updates.stale(world, time.monotonic_ns()):
            self._publisher.delete(self._topic(device, neighbour))

    def publish_down(self, peer: str) -> None:
        """Publish that the link to `peer` is down."""
        self._publish(LinkState(peer, "down", None))

    def remove(self, name: bytes, *, secured: bool) -> dict[str, Any]:
        """Delete the retained topics about a device that is gone, and return the result.

        Of a device that still runs only the links are deleted: it publishes them again, but not the others.

        Args:
            name: The device's id, from REMOVE_TOPIC.
            secured: Whether the fleet has identities. Then its status and model status cannot be deleted in its name.
        """
        device = name.decode(errors="replace")
        world = self._world.snapshot()
        site = self._publisher.site
        alive = device in {*world.alive(time.monotonic_ns()), self._publisher.device}
        topics = [self._topic(*key) for key in world.links if device in key]
        if not alive:
            topics += home_assistant_topics(self._publisher.node, site, device)
            topics += [
                topic_names.alert_topic(site=site, rule=rule, device=about, name=value)
                for (rule, about, value), heard in world.alerts.items()
                if device in {about, heard.message.by}
            ]
        if not alive and not secured:
            if device in world.status:
                topics.append(topic_names.status_topic(site=site, device=device))
            if topic_names.is_id(device):  # it may have been the site's gateway
                wanted = topic_names.wanted_topic(site=site, device=device)
                if self._publisher.node.retained_value(wanted):
                    topics.append(wanted)
            for published, topic in (
                (world.model_status, topic_names.model_status_topic),
                (world.hourly, topic_names.hourly_topic),
                (world.lessons, topic_names.lesson_topic),
            ):
                topics += [
                    topic(site=site, device=of, name=name) for of, name in published if of == device
                ]
        removed = sum(self._publisher.delete(topic) for topic in topics)
        return {"device": device, "topics": removed, "alive": alive}

    def _topic(self, device: str, neighbour: str) -> str:
        site = self._publisher.site
        return topic_names.link_topic(site=site, device=device, neighbour=neighbour)

    def _publish(self, link: LinkState) -> None:
        if topic_names.is_id(link.peer):
            message = Link(state=link.state, rtt_ms=link.rtt_ms, at_ms=self._publisher.now_ms())
            self._publisher.publish(self._topic(self._publisher.device, link.peer), message)
