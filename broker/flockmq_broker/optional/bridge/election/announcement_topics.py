"""The mesh topics on which the gateways of one bridge announce their roles (`announcements.py`)."""

from __future__ import annotations

from flockmq_broker.topics.topic_names import bridge_topic


class AnnouncementTopics:
    """The announcement topics of one bridge.

    Args:
        site: The site in the topics.
        device: This device's id.
        name: The bridge's name.
    """

    def __init__(self, site: str, device: str, name: str) -> None:
        self.own = bridge_topic(site=site, device=device, name=name)
        """The topic of this device's announcements."""
        before, _, after = self.own.rpartition(f"/{device}/")
        self.prefix, self._suffix = f"{before}/", f"/{after}"
        """An announcement topic consists of this prefix, a device id, and this suffix."""

    def include(self, topic: str) -> bool:
        """Return whether a topic is an announcement topic of this bridge."""
        return (
            topic.startswith(self.prefix) and topic.endswith(self._suffix) and topic.count("/") == 5
        )
