"""Decides which topics one client may use, by the rules in the users file and by topic-access plugins.

Decides: rules and plugins must both allow an access. As in Mosquitto, rules allow every subscription, and filter the
messages instead; `may_share` is the exception. Decisions are cached until the client reconnects or rights change; a
full cache is emptied.
Assumes: `ask` raises `PluginFailedError` if no plugin can decide. On failure: the client is disconnected, since a
message must neither be lost nor reach a client that may not see it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from flockmq_broker.security.acl.topic_rules import Access, TopicRules
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.trace_messages import belongs_to_trace

SUBSCRIBE: Final = "subscribe"
PUBLISH: Final = "publish"
RECEIVE: Final = "receive"

_ASKED_AT_ONCE: Final = 64
"""Topics of one client's queued messages that are checked concurrently, so that a plugin which queries a server costs
one round trip for all of them. The value is an estimate."""


class PluginFailedError(Exception):
    """A plugin raised an exception or did not answer in time."""


class AccessUndecidedError(Exception):
    """The plugins have not been asked yet whether the client may publish to this topic."""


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
        self._asking: asyncio.Task[None] | None = None
        self.on_decided: Callable[[], None] = lambda: None
        """Called when the decisions that `may_receive` requested are available."""
        self.on_failure: Callable[[], None] = lambda: None
        """Called when a plugin failed on a request of `may_receive`."""

    def also_ask(self, ask: Callable[[str, str], Awaitable[bool]]) -> None:
        """Add further plugins, which must allow each access, too."""
        first = self._ask

        async def ask_both(action: str, topic: str) -> bool:
            return (first is None or await first(action, topic)) and await ask(action, topic)

        self._ask, self.asks_plugins = ask_both, True
        self._decisions.clear()

    def may_publish(self, topic: str) -> bool:
        """Return whether the client may publish to a topic.

        Raises:
            AccessUndecidedError: The decision is not cached; call `decide` first.
        """
        decision = self._known(PUBLISH, topic)
        if decision is None:
            raise AccessUndecidedError
        return decision

    async def decide(self, action: str, topic: str) -> bool:
        """Return a decision, asking the plugins unless it is cached.

        Raises:
            PluginFailedError: A plugin failed.
        """
        decision = self._known(action, topic)
        if decision is None:
            assert self._ask is not None, "only plugins leave a decision open"
            decision = self._remember(action, topic, decision=await self._ask(action, topic))
        return decision

    def may_share(self, topic_filter: str) -> bool:
        """Return whether the rules let the client join a shared subscription to this filter.

        A member that may read nothing would only delay the messages that are assigned to its device.
        """
        return self.rules is None or self.rules.may_read_some(topic_filter)

    def forget_decisions(self) -> None:
        """Empty the cache and take the current rules, since the rights have changed."""
        self._decisions.clear()
        self.rules = self._current_rules()

    @property
    def allows_everything(self) -> bool:
        """Whether no plugin is asked, and the rules grant all topics."""
        return not self.asks_plugins and (self.rules is None or self.rules.allow_everything)

    def refuser(self, action: str, topic: str) -> str:
        """Return the name of the check that has refused an access, the ACL or a plugin, for messages."""
        return "a plugin" if self._rules_allow(action, topic) else "the ACL in the users file"

    def _known(self, action: str, topic: str) -> bool | None:
        """Return a decision; None if the plugins must be asked first."""
        decision = self._decisions.get((action, topic))
        if decision is not None:
            return decision
        allowed = self._rules_allow(action, topic)
        # Traces reveal topics that the client may not read.
        allowed = allowed and (self.allows_everything or not belongs_to_trace(topic))
        if allowed and self.asks_plugins:
            return None
        return self._remember(action, topic, decision=allowed)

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
        for each in self.all_clients() or [self]:
            yield len(each._decisions)  # noqa: SLF001 - the same class

    @property
    def is_asking(self) -> bool:
        """Whether the plugins are being asked what the client may receive."""
        return self._asking is not None

    def may_receive(self, topic_field: bytes, following: Iterable[bytes] = ()) -> bool:
        """Return whether the client may receive a message with this encoded topic.

        Also returns False if the decision is not cached. The plugins are then asked about this topic and the first few
        of the `following` ones, and `is_asking` is true until `on_decided` is called.
        """
        return self.receive_decision(topic_field, following) or False

    def receive_decision(self, topic_field: bytes, following: Iterable[bytes]) -> bool | None:
        """Return whether the client may receive a message, as `may_receive` does; None while the plugins decide."""
        topic = topic_field[2:].decode()
        decision = self._known(RECEIVE, topic)
        if decision is None and self._asking is None:
            others = {field[2:].decode() for field in islice(following, _ASKED_AT_ONCE)}
            loop = asyncio.get_running_loop()
            self._asking = loop.create_task(self._decide_all({topic, *others}))
        return decision

    def close(self) -> None:
        """Cancel pending requests to the plugins, since the client has disconnected."""
        self.on_decided = self.on_failure = lambda: None  # they refer to the connection, in a cycle
        if self._asking is not None:
            self._asking.cancel()
            self._asking = None

    async def _decide_all(self, topics: set[str]) -> None:
        try:
            await asyncio.gather(*(self.decide(RECEIVE, topic) for topic in topics))
        except PluginFailedError:
            self.on_failure()
            return
        finally:
            self._asking = None
        self.on_decided()
