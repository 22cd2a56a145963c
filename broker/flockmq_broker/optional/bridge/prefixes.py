"""Translates topics between the mesh and a foreign broker, for a bridge with `local_prefix` or `remote_prefix`.

A topic that crosses is `local + rest` in the mesh and `remote + rest` at the broker. Topics are translated where
packets are encoded and parsed, so all other parts of a bridge know only the topics of the mesh.
"""

from __future__ import annotations

from typing import NamedTuple

from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.topics.topic_names import is_publishable


class TopicPrefixes(NamedTuple):
    """The prefixes of one bridge. Each is empty, or ends with a slash."""

    local: str = ""
    remote: str = ""

    def to_broker(self, topic: str) -> str:
        """Return the broker's name for a topic of the mesh that crosses."""
        return self.remote + topic.removeprefix(self.local)

    def to_mesh(self, topic: str) -> str:
        """Return the mesh's name for a topic of the broker; empty if it has none."""
        if len(topic) <= len(self.remote) or not topic.startswith(self.remote):
            return ""
        renamed = self.local + topic.removeprefix(self.remote)
        return renamed if not self.local or is_publishable(renamed) else ""

    def configured_filter_in_mesh(self, topic_filter: str) -> str:
        """Return a filter of `in` or `out`, which is written without a prefix, in terms of the mesh."""
        share_prefix, matched = _split(topic_filter)
        return share_prefix + self.local + matched

    def filter_at_broker(self, topic_filter: str) -> str:
        """Return the broker's name for a filter of the mesh."""
        share_prefix, matched = _split(topic_filter)
        return share_prefix + self.to_broker(matched)


NO_PREFIXES = TopicPrefixes()


def _split(topic_filter: str) -> tuple[str, str]:
    """Split a filter into `$share/GROUP/`, which may be empty, and the part that topics must match."""
    matched = matched_filter(topic_filter)
    return topic_filter.removesuffix(matched), matched
