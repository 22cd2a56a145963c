"""Decides which topics *cross*, or are forwarded, between amqtt's clients and the fleet.

A topic must match a filter in `[amqtt]`: `in` for messages into the fleet, and `out` for messages from it. amqtt's
topic plugins must also allow it. They are asked as if the device were a bridge with the client id `flockmq`, which
subscribes to each topic that enters and publishes what `out` matches.

The topics below `local/` can release a robot. So they cross only by a filter that names them, or by the default filters
for the clients that are programs of the device. `rule` is for those, and `for_remote` restricts it for the others.

Assumes: the node's event loop. On failure: `AccessUndecidedError` until the plugins have answered about a topic. A
plugin that fails leaves it undecided, so its messages wait.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.wire.topic_cache import remember
from flockmq_broker.mqtt.topic_filters import covers, first_level, overlap
from flockmq_broker.server.admission.topic_access import (
    PUBLISH,
    RECEIVE,
    SUBSCRIBE,
    AccessUndecidedError,
    PluginFailedError,
)
from flockmq_broker.server.clients.routing.sys_topics import ROOT as STATISTICS
from flockmq_broker.server.clients.sessions.trie import LINKS
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Awaitable, Callable, Sequence

logger = get_logger(__name__)

DECISION_S: Final = 1.0
"""How long a cached decision of the topic plugins is used before they are asked again, since rights may change."""
_LOCAL: Final = "local/"
_DECISIONS_MAX: Final = 65_536
"""Topics whose decisions are kept, more than can be retained. Beyond it, the older half is forgotten."""


class ForwardingFilter(NamedTuple):
    """An entry of `in` or `out`."""

    filter: str
    qos: int
    """The highest QoS."""
    retain: bool = False
    keep_s: float = 0.0


class Rule(NamedTuple):
    """How the messages on one topic cross."""

    inward_qos: int | None = None
    """The highest QoS at which they enter the fleet; None if they do not."""
    outward_qos: int | None = None
    """The highest QoS at which the fleet's messages reach amqtt's clients; None if they do not."""
    has_keep: bool = False
    """Whether the fleet's messages wait for the rate limit even at QoS 0, instead of being dropped."""
    is_retained: bool = False
    """Whether each of the fleet's messages is retained for amqtt's clients, even without a retain flag."""


_EVERYTHING: Final = (ForwardingFilter("#", 2),)
_CLOSED: Final = Rule()


class ForwardingRules:
    """The rules of one port.

    Args:
        inward: The entries of `in`; None for the default.
        outward: The entries of `out`; None for the default.
        is_public: Whether machines of an open network can reach a listener.
        has_user: Whether `[amqtt]` sets `username`, under which the device logs in at the plugins.
    """

    def __init__(
        self,
        inward: Sequence[ForwardingFilter] | None,
        outward: Sequence[ForwardingFilter] | None,
        *,
        is_public: bool,
        has_user: bool,
    ) -> None:
        self.is_open = inward is None and outward is None and not has_user
        """Whether all topics of the fleet cross in both directions for the programs of the device."""
        self.is_public = is_public
        self.outward = _EVERYTHING if outward is None else outward
        self.denials = 0
        """How often the user's rights have restricted a rule."""
        self.last_denied = ""
        self._inward = _EVERYTHING if inward is None else inward
        self._has_statistics = True
        self._is_refused = False
        self._user_may: Callable[[str, str], Awaitable[bool]] | None = None
        self._rules: dict[str, Rule] = {}
        self._decisions: dict[str, tuple[Rule, float]] = {}
        """By topic: the rule within the user's rights, and when it was decided."""
        self._stale: set[str] = set()
        self._refreshing: asyncio.Task[None] | None = None

    def set_user(
        self, may: Callable[[str, str], Awaitable[bool]] | None, *, is_refused: bool
    ) -> None:
        """Limit all rules to the user's rights; None if these are unlimited. A refused user has no rights."""
        self._user_may, self._is_refused = may, is_refused
        self.is_open = self.is_open and may is None
        self._rules.clear()
        if may is None:
            self._stale.clear()

    def hide_statistics(self) -> None:
        """Stop forwarding the server's `$SYS` topics, since a plugin publishes the same topics in other formats."""
        if self._has_statistics:
            self._has_statistics = False
            self._rules.clear()

    def rule(self, topic: str) -> Rule:
        """Return the rule for a topic. An outdated decision is used while it is renewed.

        Raises:
            AccessUndecidedError: The plugins are being asked; `decide` waits for an answer.
        """
        rule = self._rules.get(topic) or remember(self._rules, topic, self._by_filters(topic))
        if self._user_may is None or rule is _CLOSED or topic[0] == "$":
            return rule
        decision = self._decisions.get(topic)
        if decision is None or time.monotonic() > decision[1] + DECISION_S:
            if len(self._stale) < _DECISIONS_MAX:
                self._stale.add(topic)
            self._refreshing = self._refreshing or start_task(self._refresh(), "amqtt's rights")
        if decision is None:
            raise AccessUndecidedError
        return decision[0]

    async def decide(self, topic: str) -> Rule:
        """Return the rule for a topic, asking the plugins if necessary. Raises `PluginFailedError`."""
        try:
            return self.rule(topic)
        except AccessUndecidedError:
            return await self._ask(topic)

    def shuts_out_remote(self, topic: str) -> bool:
        """Return whether the messages of remote clients on a topic must reach neither the device nor its programs.

        That holds if the programs share the topic with the device by a default filter, unless `in` names it.
        """
        if not (self.is_public and topic.startswith(_LOCAL)):
            return False
        if self._inward is _EVERYTHING:
            return True
        return self.outward is _EVERYTHING and not self._matching(self._inward, topic)

    def hides_from_remote(self, topic_filter: str) -> bool:
        """Return whether a topic, or some topics of a filter, cross from the device only to its programs."""
        is_default = self.is_public and self.outward is _EVERYTHING
        return is_default and (topic_filter == "#" or topic_filter.startswith((_LOCAL, "+/")))

    def for_remote(self, topic: str, rule: Rule) -> Rule:
        """Restrict the rule of a topic for a client that is no program of the device."""
        if self.shuts_out_remote(topic):
            rule = rule._replace(inward_qos=None)
        return rule._replace(outward_qos=None) if self.hides_from_remote(topic) else rule

    def passes_all(self, topic_filter: str) -> bool:
        """Return whether amqtt's clients may get all of the fleet's messages that match a filter."""
        if self._user_may is not None or self._is_refused:
            return False
        has_local = overlap(topic_filter, f"{_LOCAL}#")
        return any(
            covers(entry.filter, topic_filter) and (not has_local or self._has_local(entry))
            for entry in self.outward
        )

    def close(self) -> None:
        """Stop asking the plugins."""
        if self._refreshing is not None:
            self._refreshing.cancel()

    def _has_local(self, entry: ForwardingFilter) -> bool:
        return entry.filter.startswith(_LOCAL) or entry is _EVERYTHING[0]

    def _matching(self, entries: Sequence[ForwardingFilter], topic: str) -> list[ForwardingFilter]:
        is_local = topic.startswith(_LOCAL)
        return [
            entry
            for entry in entries
            if topic_matcher(entry.filter)(topic) and (not is_local or self._has_local(entry))
        ]

    def _by_filters(self, topic: str) -> Rule:
        root = first_level(topic)
        if root == STATISTICS:
            return Rule(2, 2 if self._has_statistics else None)
        inward, outward = self._matching(self._inward, topic), self._matching(self.outward, topic)
        if self._is_refused or root == LINKS or root.startswith("$") or not (inward or outward):
            return _CLOSED
        return Rule(
            max((entry.qos for entry in inward), default=None),
            max((entry.qos for entry in outward), default=None),
            has_keep=any(entry.keep_s for entry in outward),
            is_retained=not inward and any(entry.retain for entry in outward),
        )

    async def _ask(self, topic: str) -> Rule:
        may, rule = self._user_may, self._by_filters(topic)
        assert may is not None, "only plugins leave a rule undecided"
        entering = self._matching(self._inward, topic)
        if entering and not await may(SUBSCRIBE, topic):
            # An ACL may list a filter of `in` word for word, as it did for the bridge.
            written = [entry for entry in entering if entry.filter not in {"#", topic}]
            entering = [entry for entry in written if await may(SUBSCRIBE, entry.filter)]
        if entering and not await may(RECEIVE, topic):
            entering = []
        if rule.outward_qos is not None and not await may(PUBLISH, topic):
            rule = _CLOSED
        rule = rule._replace(inward_qos=max((entry.qos for entry in entering), default=None))
        if rule != self._by_filters(topic):
            if not self.denials:
                logger.warning(
                    "amqtt's plugins keep %r from crossing between amqtt and the fleet; if it is to cross, let "
                    "the username in [amqtt] subscribe to it and publish it", topic[:80],
                )  # fmt: skip
            self.denials, self.last_denied = self.denials + 1, topic
        if len(self._decisions) >= _DECISIONS_MAX:
            self._decisions = dict(list(self._decisions.items())[_DECISIONS_MAX // 2 :])
        self._decisions[topic] = rule, time.monotonic()
        self._stale.discard(topic)
        return rule

    async def _refresh(self) -> None:
        while self._stale:
            topic = self._stale.pop()
            try:
                await self._ask(topic)
            except PluginFailedError:
                self._decisions.pop(topic, None)
        self._refreshing = None
