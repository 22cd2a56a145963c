"""Decides which topics one client may use, by the rules in the users file and by topic-access plugins.

Decides: rules and plugins must both allow an access. As in Mosquitto, rules allow every subscription, and filter the
messages instead; `may_join_shared` is the exception. Decisions are cached until the client reconnects or rights change;
a full cache is emptied. At amqtt's port, plugins may be asked about each message instead, as in stock amqtt.
Assumes: `ask` raises `PluginFailedError` if no plugin can decide. On failure: a message for the client waits until the
plugins answer, since it must neither be lost nor reach a client that may not see it. A live one at QoS 0 is dropped.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import islice
from math import inf
from typing import Final, TypeVar

from flockmq_broker.security.acl.topic_rules import Access, TopicRules
from flockmq_broker.server.admission.refused_rights import RefusedRights
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.trace_messages import belongs_to_trace

T = TypeVar("T")

SUBSCRIBE: Final = "subscribe"
PUBLISH: Final = "publish"
RECEIVE: Final = "receive"

_ASKED_AT_ONCE: Final = 64
"""Queued messages of one client that are checked concurrently, so that a plugin which queries a server costs
one round trip for all of them. The value is an estimate."""


class PluginFailedError(Exception):
    """A plugin raised an exception or did not answer in time."""


class AccessUndecidedError(Exception):
    """The plugins have not been asked yet whether the client may publish to this topic."""


async def until_answered(
    ask: Callable[[], Awaitable[T]], limits: Limits, patience_s: float = inf
) -> T:
    """Repeat a question while the plugins fail. Raises `PluginFailedError` once `patience_s` has passed."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + patience_s
    while True:
        try:
            return await ask()
        except PluginFailedError:
            if loop.time() >= end_s:
                raise
        await asyncio.sleep(limits.plugin_retry_s)


class TopicAccess:
    """The access decisions about one connected client.

    Args:
        ask: Asks the plugins about an action and a topic or filter; None if no plugin checks topics.
        limits: Limit the cache.
        current_rules: Returns the client's rules in the users file, or None if there are none.
    """

    def __init__(
        self,
        ask: Callable[[str, str], Awaitable[bool]] | None,
        limits: Limits,
        current_rules: Callable[[], TopicRules | None] = lambda: None,
    ) -> None:
        self._ask = ask
        self._current_rules = current_rules
        self.rules = current_rules()
        self.asks_plugins = ask is not None
        self._limits = limits
        self.all_clients: Callable[[], list[TopicAccess]] = list
        """Returns the decisions of all clients, whose caches share a limit."""
        self._decisions: dict[tuple[str, str], bool] = {}
        self._asks_each_message = False
        self._answers: dict[tuple[str, bool], deque[bool]] = {}
        """The answers about the next messages, each for one, by topic and whether the message may wait."""
        self._has_failed = False
        """Whether a plugin has failed on the last question about a queued message."""
        self._asking: asyncio.Task[None] | None = None
        self.on_decided: Callable[[], None] = lambda: None
        """Called when the decisions that `may_receive` requested are available."""
        self.refused = RefusedRights()
        self.is_subscribed: Callable[[str], bool] = lambda _: True
        """Returns whether a topic matches a subscription that is not suspended."""
        self.review: asyncio.Task[None] | None = None
        """Asks the plugins again about what they have `refused`."""
        self.is_blocked = False
        """Whether the next message waits for that review."""

    def also_ask(self, ask: Callable[[str, str], Awaitable[bool]], *, each_message: bool) -> None:
        """Add further plugins, which must allow each access, too. With `each_message`, no answer is used twice."""
        first = self._ask

        async def ask_both(action: str, topic: str) -> bool:
            return (first is None or await first(action, topic)) and await ask(action, topic)

        self._ask, self.asks_plugins, self._asks_each_message = ask_both, True, each_message
        self._decisions.clear()

    def may_publish(self, topic: str) -> bool:
        """Return whether the client may publish to a topic.

        Raises:
            AccessUndecidedError: The decision is not cached; call `decide` first.
        """
        decision = self._cached_decision(PUBLISH, topic)
        if decision is None:
            raise AccessUndecidedError
        return decision

    async def decide(self, action: str, topic: str) -> bool:
        """Return a decision, asking the plugins unless it is cached.

        Raises:
            PluginFailedError: A plugin failed.
        """
        decision = self._cached_decision(action, topic)
        if decision is None:
            assert self._ask is not None, "only plugins leave a decision open"
            decision = self._remember(action, topic, decision=await self._ask(action, topic))
        return decision

    def may_join_shared(self, topic_filter: str) -> bool:
        """Return whether the rules let the client join a shared subscription to this filter.

        A member that may read nothing would only delay the messages that are assigned to its device.
        """
        return self.rules is None or self.rules.may_read_some(topic_filter)

    def forget(self, action: str, topic: str) -> None:
        """Remove one decision from the cache."""
        self._decisions.pop((action, topic), None)

    def forget_decisions(self) -> None:
        """Empty the cache and take the current rules, since the rights have changed."""
        self._decisions.clear()
        if not self._asks_each_message:  # those answers have counted already
            self._answers.clear()
        self.rules = self._current_rules()

    @property
    def allows_everything(self) -> bool:
        """Whether no plugin is asked, and the rules grant all topics."""
        return not self.asks_plugins and (self.rules is None or self.rules.allow_everything)

    def refuser(self, action: str, topic: str) -> str:
        """Return the name of the check that has refused an access, the ACL or a plugin, for messages."""
        return "a plugin" if self._rules_allow(action, topic) else "the ACL in the users file"

    def _cached_decision(self, action: str, topic: str) -> bool | None:
        """Return a decision; None if the plugins must be asked first."""
        decision = self._decisions.get((action, topic))
        if decision is not None:
            return decision
        allowed = self._may_be_allowed(action, topic)
        if allowed and self.asks_plugins:
            return None
        return self._remember(action, topic, decision=allowed)

    def _may_be_allowed(self, action: str, topic: str) -> bool:
        """Return whether an access is allowed unless a plugin objects."""
        # Traces reveal topics that the client may not read.
        is_harmless = self.allows_everything or not belongs_to_trace(topic)
        return is_harmless and self._rules_allow(action, topic)

    def _rules_allow(self, action: str, topic: str) -> bool:
        if self.rules is None or action == SUBSCRIBE:
            return True
        return self.rules.allow(Access.WRITE if action == PUBLISH else Access.READ, topic)

    def _remember(self, action: str, topic: str, *, decision: bool) -> bool:
        if self._limits.is_cache_full(topic, len(self._decisions), self._cache_sizes()):
            self._decisions.clear()
        self._decisions[action, topic] = decision
        return decision

    def _cache_sizes(self) -> Iterator[int]:
        """Yield the size of each client's cache. Nothing is looked up unless the sizes are read, which is rare."""
        for access in self.all_clients() or [self]:
            yield len(access._decisions)  # noqa: SLF001 - the same class

    @property
    def is_asking(self) -> bool:
        """Whether the plugins are being asked what the client may receive."""
        return self._asking is not None or self.is_blocked

    def may_receive(
        self, topic_field: bytes, following: Iterable[bytes] = (), *, may_wait: bool = True
    ) -> bool:
        """Return whether the client may receive its next message, which has this encoded topic.

        Also returns False if the plugins must be asked first. They are then asked about this message and the first few
        `following` ones, and `is_asking` is true until `on_decided` is called. Without `may_wait`, a failure of theirs
        counts as a refusal of these messages.
        """
        topic = topic_field[2:].decode()
        if self.refused.filters and not self.is_subscribed(topic):
            self.is_blocked = self.is_blocked or (may_wait and self.refused.is_in_doubt)
            return False
        if answers := self._answers.get((topic, may_wait)):
            return answers.popleft()
        decision = None if self._asks_each_message else self._cached_decision(RECEIVE, topic)
        if decision is None:
            self._ask_about(
                topic, following, may_wait=may_wait, per_message=self._asks_each_message
            )
        return decision or False

    def receive_decision(self, topic_field: bytes, following: Iterable[bytes]) -> bool | None:
        """Return whether the client may receive on a topic, by the cache; None while the plugins decide.

        This is for shared subscriptions, which consider a message several times before they hand it out.
        """
        topic = topic_field[2:].decode()
        decision = self._cached_decision(RECEIVE, topic)
        if decision is None:
            self._ask_about(topic, following, may_wait=True, per_message=False)
        return decision

    def close(self) -> None:
        """Cancel pending requests to the plugins, since the client has disconnected."""
        self.on_decided = lambda: None  # it refers to the connection, in a cycle
        if self.review is not None:
            self.review.cancel()
        if self._asking is not None:
            self._asking.cancel()
            self._asking = None

    def _ask_about(
        self, topic: str, following: Iterable[bytes], *, may_wait: bool, per_message: bool
    ) -> None:
        if self._asking is None:
            more = 0 if self._has_failed and may_wait else _ASKED_AT_ONCE
            topics = [topic, *(field[2:].decode() for field in islice(following, more))]
            asking = self._decide_all(topics, may_wait=may_wait, per_message=per_message)
            self._asking = asyncio.get_running_loop().create_task(asking)

    async def _decide_all(self, topics: list[str], *, may_wait: bool, per_message: bool) -> None:
        """Ask about each of these messages if `per_message`, or else once about each topic."""
        if not per_message:
            topics = list(dict.fromkeys(topics))
        try:
            results = await asyncio.gather(
                *(self._try(topic, per_message=per_message) for topic in topics)
            )
            self._answers, self._has_failed = {}, results[0] is None
            for topic, result in zip(topics, results, strict=True):
                if result is not None or not may_wait:
                    self._answers.setdefault((topic, may_wait), deque()).append(bool(result))
            if self._has_failed and may_wait:
                await asyncio.sleep(self._limits.plugin_retry_s)
        finally:
            self._asking = None
        self.on_decided()

    async def _try(self, topic: str, *, per_message: bool) -> bool | None:
        """Return whether the client may receive on a topic; None if a plugin fails."""
        assert self._ask is not None, "only plugins leave a decision open"
        try:
            if per_message:
                return self._may_be_allowed(RECEIVE, topic) and await self._ask(RECEIVE, topic)
            return await self.decide(RECEIVE, topic)
        except PluginFailedError:
            return None
