"""Topic filters as a trie: finds the subscribers of a topic, and their QoS.

Matches by section 4.7 of MQTT 3.1.1. A leading wildcard matches no topic that starts with `$`, and none under `mesh/`,
which is for links only. If several filters of one subscriber match, it counts once, with the highest QoS, so that a
message reaches a session once (the standard allows either). Subscriptions of MQTT 5 may have options
(`flockmq_broker/mqtt/client_packets.py`); if any of them has, the options of all that match are returned, too.

Assumes: filters have passed `is_valid_filter`, and topics are valid. Results are cached per topic until a subscription
changes.

Why not amqtt's: it compares every topic with every filter, which takes 6 ms for 10,000 filters.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from typing import Final, Generic, TypeAlias, TypeVar

from flockmq_broker.mesh.wire.topic_cache import remember
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.topic_names import forbidden_character, is_of_other_site

T = TypeVar("T", bound=Hashable)

Targets: TypeAlias = tuple[tuple[T, int, tuple[int, ...]], ...]
"""Subscribers with their highest QoS, and the options of their matching subscriptions if any has more than a QoS."""

LINKS: Final = "mesh"
"""First level of the topics of links, which clients neither receive nor write."""


class _Node(Generic[T]):
    """One level of filters: its children by name, wildcards included, and the subscribers of filters that end here."""

    __slots__ = ("children", "subscribers")

    def __init__(self) -> None:
        self.children: dict[str, _Node[T]] = {}
        self.subscribers: dict[T, int] = {}


class Trie(Generic[T]):
    """The filters of all subscribers. `on_added` is called after each new subscription."""

    def __init__(self, on_added: Callable[[], None] | None = None) -> None:
        self._root: _Node[T] = _Node()
        self._cache: dict[str, tuple[Targets[T], bytes]] = {}
        self._covered: dict[str, bool] = {}
        """The cached results of `matches_below`."""
        self.site = ""
        """The site filter: other sites' topics match only if `named` is given. Empty: all sites match."""
        self._on_added = on_added
        self.count = 0
        """Number of subscriptions."""
        # Counts nodes by shape: their depth and the positions of `+` above them, as binary digits after a leading 1. A
        # topic visits at most one node of each shape.
        self._shapes: Counter[int] = Counter()
        self.levels = 0
        """Number of nodes, which is what the filters cost in memory."""

    @property
    def shapes(self) -> int:
        """The maximum number of nodes that one topic can visit, which is the cost of a match."""
        return len(self._shapes)

    def has_first_level(self, level: str) -> bool:
        """Return whether there is a filter with this first level."""
        return level in self._root.children

    def below(self, *levels: str) -> Iterator[str]:
        """Yield the filters that begin with these levels."""
        node = self._root
        for level in levels:
            child = node.children.get(level)
            if child is None:
                return
            node = child
        waiting = [("/".join(levels), node)]
        while waiting:
            name, node = waiting.pop()
            if node.subscribers:
                yield name
            waiting += [(f"{name}/{level}", child) for level, child in node.children.items()]

    def set_site_filter(self, site: str) -> None:
        """Set the site filter: other sites' topics then match only with `named`. An empty name removes the filter."""
        if site != self.site:
            self.site = site
            self._cache.clear()

    def add(self, topic_filter: str, subscriber: T, options: int) -> None:
        """Add a subscription, or replace its options. The lowest two bits of the options are the QoS."""
        node, shape = self._root, 1
        for level in topic_filter.split("/"):
            shape = shape << 1 | (level == "+")
            child = node.children.get(level)
            if child is None:
                child = node.children[level] = _Node()
                self.levels += 1
                self._shapes[shape] += 1
            node = child
        self.count += subscriber not in node.subscribers
        node.subscribers[subscriber] = options
        self._cache.clear()
        self._covered.clear()
        if self._on_added is not None:
            self._on_added()

    def remove(self, topic_filter: str, subscriber: T) -> None:
        """Remove a subscription, if there is one, and the nodes that only it needed."""
        path = [(self._root, "", 1)]
        node, shape = self._root, 1
        for level in topic_filter.split("/"):
            shape = shape << 1 | (level == "+")
            child = node.children.get(level)
            if child is None:
                return
            path.append((node, level, shape))
            node = child
        if node.subscribers.pop(subscriber, None) is None:
            return
        self.count -= 1
        self._cache.clear()
        self._covered.clear()
        for parent, level, shape in reversed(path[1:]):
            if node.subscribers or node.children:
                return
            del parent.children[level]
            self.levels -= 1
            self._shapes[shape] -= 1
            if not self._shapes[shape]:
                del self._shapes[shape]
            node = parent

    def match(self, topic: str, named: int = 0) -> tuple[Targets[T], bytes]:
        """Return the subscribers of a topic, and the encoded topic.

        A topic with a control character, which an older device accepted, has no subscribers: many clients disconnect
        when they receive one.

        Args:
            topic: The topic.
            named: How many of its first levels a filter must name without wildcards.
        """
        if named:
            return self._find(topic, named)
        cached = self._cache.get(topic)
        if cached is not None:
            return cached
        return remember(self._cache, topic, self._find(topic, 0))

    def matches_below(self, prefix: str) -> bool:
        """Return whether a filter may match a topic that begins with `prefix`, which ends with a slash."""
        if prefix in self._covered:
            return self._covered[prefix]
        nodes = [self._root]
        for level in prefix.split("/")[:-1]:
            if any("#" in node.children for node in nodes):
                break
            nodes = [n.children[name] for n in nodes for name in (level, "+") if name in n.children]
        return remember(self._covered, prefix, any(node.children for node in nodes))

    def _find(self, topic: str, named: int) -> tuple[Targets[T], bytes]:
        matches: dict[T, list[int]] = {}
        hidden = (
            topic == CLIENTS_TOPIC
            or forbidden_character(topic)
            or (self.site and not named and is_of_other_site(topic, self.site))
        )
        for subscribers in () if hidden else self._walk(topic, named):
            for subscriber, options in subscribers.items():
                matches.setdefault(subscriber, []).append(options)
        field = string_field(topic) if matches else b""
        targets = tuple(
            (subscriber, max(o & 3 for o in options), tuple(options) if max(options) > 3 else ())
            for subscriber, options in matches.items()
        )
        return targets, field

    def _walk(self, topic: str, named: int) -> Iterator[dict[T, int]]:
        levels = topic.split("/")
        if topic.startswith("$") or levels[0] == LINKS:
            named = max(named, 1)
        nodes = [self._root]
        for depth, level in enumerate(levels):
            following: list[_Node[T]] = []
            wild = depth >= named
            for node in nodes:
                children = node.children
                if wild:
                    if (rest := children.get("#")) is not None:
                        yield rest.subscribers
                    if (any_one := children.get("+")) is not None:
                        following.append(any_one)
                exact = children.get(level)
                if exact is not None:
                    following.append(exact)
            nodes = following
        for node in nodes:
            yield node.subscribers
            # "a/#" matches "a" too (4.7.1.2)
            if (rest := node.children.get("#")) is not None:
                yield rest.subscribers
