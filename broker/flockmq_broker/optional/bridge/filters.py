"""Decides which topics cross a bridge, and in which direction.

The result for each topic is cached, since every message of the mesh is checked. Topics that are internal to devices or
brokers never cross. Nor do topics with control characters: brokers may disconnect on them (MQTT 3.1.1, 1.5.3), and
Mosquitto does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from flockmq_broker.mesh.wire.topic_cache import remember
from flockmq_broker.mqtt.topic_filters import covers, overlap
from flockmq_broker.optional.bridge.prefixes import NO_PREFIXES
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.topic_names import forbidden_character, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.optional.bridge.prefixes import TopicPrefixes


class Filter(NamedTuple):
    """Selects messages that cross a bridge in one direction."""

    topic_filter: str
    qos: int
    """Highest QoS at which the messages cross: 0 or 1."""
    retain: bool = False
    """Whether the foreign broker retains the messages even though the mesh does not."""
    keep_s: float = 0.0
    """How long messages of any QoS are stored for the foreign broker; 0: only QoS 1 is stored, while there is space."""


BridgeFilterSets: TypeAlias = tuple[frozenset[Filter], frozenset[Filter]]
"""A bridge's `in` filters and `out` filters."""


class _TopicRule(NamedTuple):
    """The combined effect of all filters on one topic."""

    qos: int | None
    """The highest outbound QoS; None if the topic is not sent out."""
    retain: bool
    """See `Filter.retain`."""
    enters: bool
    """Whether the topic enters the mesh."""
    keep_s: float = 0.0
    """See `Filter.keep_s`."""


class BridgeFilters:
    """The filters of one bridge.

    Args:
        inward: Filters for messages that enter the mesh.
        outward: Filters for messages that are sent to the foreign broker.
        is_internal: Returns whether the bridge itself uses a topic, which then never crosses.
        prefixes: Translates topics. The filters are in terms of the mesh, with the local prefix.
    """

    def __init__(
        self,
        inward: tuple[Filter, ...],
        outward: tuple[Filter, ...],
        is_internal: Callable[[str], bool] = lambda _: False,
        prefixes: TopicPrefixes = NO_PREFIXES,
    ) -> None:
        self.prefixes = prefixes
        self.inward = inward
        self.outward = outward
        self.both: BridgeFilterSets = frozenset(inward), frozenset(outward)
        """Both filter sets, for comparison with another gateway's."""
        self._is_internal = is_internal
        self._enters = [topic_matcher(matched_filter(rule.topic_filter)) for rule in inward]
        self._leaves = [(topic_matcher(rule.topic_filter), rule) for rule in outward]
        self._topic_rules: dict[str, _TopicRule] = {}

    def outward_qos(self, topic: str) -> int | None:
        """Return the highest QoS at which a topic is sent to the broker, or None if it is not sent."""
        return self._rule_for(topic).qos

    def is_retained_there(self, topic: str) -> bool:
        """Return whether the broker retains messages on a topic even though the mesh does not."""
        return self._rule_for(topic).retain

    def keep_s(self, topic: str) -> float:
        """Return how long messages of any QoS on a topic are stored for the broker; 0 if no filter sets `keep`."""
        return self._rule_for(topic).keep_s

    def keeps_some(self, topic_filter: str) -> bool:
        """Return whether any filter with `keep` overlaps `topic_filter`."""
        return any(
            rule.keep_s and overlap(rule.topic_filter, topic_filter) for rule in self.outward
        )

    def is_logged(self, topic: str, qos: int) -> bool:
        """Return whether a message waits in the delivery log until the broker has it."""
        rule = self._rule_for(topic)
        return bool(rule.keep_s or (qos and rule.qos))

    def is_logged_in(self, topic: str, qos: int, *, has_keep: bool) -> bool:
        """Return whether a message belongs in the given backlog: with `keep` if `has_keep`, else without."""
        rule = self._rule_for(topic)
        return has_keep if rule.keep_s else bool(qos and rule.qos and not has_keep)

    def is_two_way(self, topic: str) -> bool:
        """Return whether a topic crosses in both directions."""
        rule = self._rule_for(topic)
        return rule.enters and rule.qos is not None

    def enters(self, topic: str) -> bool:
        """Return whether messages of the broker on a topic enter the mesh."""
        return self._rule_for(topic).enters

    def _rule_for(self, topic: str) -> _TopicRule:
        return self._topic_rules.get(topic) or remember(
            self._topic_rules, topic, self._match(topic)
        )

    def _match(self, topic: str) -> _TopicRule:
        # A filter `a/#` also matches `a` and `a/`, of which nothing is left without the prefix `a/`.
        is_prefix = len(topic) <= len(self.prefixes.local)
        if is_prefix or never_crosses(topic) or self._is_internal(topic):
            return _TopicRule(None, retain=False, enters=False)
        matching = [rule for matches, rule in self._leaves if matches(topic)]
        enters = any(matches(topic) for matches in self._enters)
        # A two-way topic must not be retained there: it would come back as a retained value of the mesh.
        retain = not enters and any(rule.retain for rule in matching)
        keep_s = max((rule.keep_s for rule in matching), default=0.0)
        return _TopicRule(
            max((rule.qos for rule in matching), default=None), retain, enters, keep_s
        )


def without_covered(filters: Iterable[Filter]) -> list[Filter]:
    """Drop filters that a wider filter covers, and raise the wider filter's QoS to at least theirs.

    This avoids duplicates, since brokers send a message once for each matching subscription.
    """
    widest: list[Filter] = []
    for candidate in sorted(filters, key=lambda rule: rule.topic_filter.count("/")):
        for at, other in enumerate(widest):
            if covers(other.topic_filter, candidate.topic_filter):
                widest[at] = other._replace(qos=max(candidate.qos, other.qos))
                break
        else:
            covered = [
                other for other in widest if covers(candidate.topic_filter, other.topic_filter)
            ]
            widest = [other for other in widest if other not in covered]
            widest.append(candidate._replace(qos=max(rule.qos for rule in (candidate, *covered))))
    return widest


def never_crosses(topic: str) -> bool:
    """Return whether a topic stays on its side, whatever the filters are."""
    return (
        topic.startswith("$")
        or topic.partition("/")[0] in {"local", "mesh"}
        or topic == CLIENTS_TOPIC
        or forbidden_character(topic) != ""
    )
