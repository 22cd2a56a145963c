"""Remembers what the topic-access plugins decided about one client.

Decides: a decision holds until the client connects again, and the oldest one goes when there are too many. Assumes: an
`ask` that raises `PluginFailed` where no plugin can decide. On failure: the client is disconnected, since a message
must neither be lost nor reach a client that may not see it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final

from flockmq_broker.topics.trace_messages import belongs_to_trace

SUBSCRIBE: Final = "subscribe"
PUBLISH: Final = "publish"
RECEIVE: Final = "receive"

_ASKED_AT_ONCE: Final = 64
"""Topics of messages that wait for one client. A plugin that asks a server then costs one round trip for all. Guess."""


class PluginFailed(Exception):
    """A plugin raised an exception or did not answer in time."""


class AccessUndecided(Exception):
    """The plugins have not been asked yet whether the client may publish to this topic."""


class TopicAccess:
    """The decisions about one client while it is connected.

    Args:
        ask: Asks the plugins; takes the action and the topic or filter.
        decisions_max: How many decisions are remembered.
    """

    def __init__(self, ask: Callable[[str, str], Awaitable[bool]], decisions_max: int) -> None:
        self._ask = ask
        self._decisions_max = decisions_max
        self._decisions: dict[tuple[str, str], bool] = {}
        self._asking: asyncio.Task[None] | None = None
        self.on_decided: Callable[[], None] = lambda: None
        """Called when `may_receive` knows more."""
        self.on_failure: Callable[[], None] = lambda: None
        """Called when a plugin failed for `may_receive`."""

    def may_publish(self, topic: str) -> bool:
        """Return whether the client may publish to a topic.

        Raises:
            AccessUndecided: Call `decide` first.
        """
        decision = self._decisions.get((PUBLISH, topic))
        if decision is None:
            raise AccessUndecided
        return decision

    async def decide(self, action: str, topic: str) -> bool:
        """Return a decision, and ask the plugins if it is not known.

        Raises:
            PluginFailed: A plugin failed.
        """
        decision = self._decisions.get((action, topic))
        if decision is None:
            # Traces tell about topics that the client may not read.
            decision = not belongs_to_trace(topic) and await self._ask(action, topic)
            self._decisions[action, topic] = decision
            if len(self._decisions) > self._decisions_max:
                del self._decisions[next(iter(self._decisions))]
        return decision

    @property
    def is_asking(self) -> bool:
        """Whether the plugins are being asked what the client may receive."""
        return self._asking is not None

    def may_receive(self, topic_field: bytes, following: Iterable[bytes] = ()) -> bool:
        """Return whether the client may receive a message, by the encoded topic.

        False as well where that is undecided. The plugins are then asked about this topic and the first of the
        `following` ones, and `is_asking` is true until `on_decided` is called.
        """
        topic = topic_field[2:].decode()
        decision = self._decisions.get((RECEIVE, topic))
        if decision is None and self._asking is None:
            others = {field[2:].decode() for field in islice(following, _ASKED_AT_ONCE)}
            loop = asyncio.get_running_loop()
            self._asking = loop.create_task(self._decide_all({topic, *others}))
        return decision or False

    def close(self) -> None:
        """Stop asking: the client is gone."""
        if self._asking is not None:
            self._asking.cancel()
            self._asking = None

    async def _decide_all(self, topics: set[str]) -> None:
        try:
            await asyncio.gather(*(self.decide(RECEIVE, topic) for topic in topics))
        except PluginFailed:
            self.on_failure()
            return
        finally:
            self._asking = None
        self.on_decided()
