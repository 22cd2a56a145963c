"""The topics of a mesh on which the devices at one foreign broker claim their roles (`claims.py`)."""

from __future__ import annotations

from flockmq_broker.topics.topic_names import bridge_topic

__all__ = ["ClaimTopics"]


class ClaimTopics:
    """The claims about one foreign broker.

    Args:
        site: The site in the topics.
        device: This device's id.
        name: The bridge's name.
    """

    def __init__(self, site: str, device: str, name: str) -> None:
        self.own = bridge_topic(site=site, device=device, name=name)
        """Where this device claims its role."""
        before, _, after = self.own.rpartition(f"/{device}/")
        self.prefix, self._suffix = f"{before}/", f"/{after}"
        """Claims are on topics with a device's id between these."""

    def include(self, topic: str) -> bool:
        """Return whether a topic is for claims about this broker."""
        return (
            topic.startswith(self.prefix) and topic.endswith(self._suffix) and topic.count("/") == 5
        )
