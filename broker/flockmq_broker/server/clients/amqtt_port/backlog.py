"""`Backlog`: queues the fleet's messages in the delivery log until they may be forwarded to amqtt's clients.

They wait for the rate limit `messages_s`, or for the plugins' decision about their topic. They never wait for a
client: each session has its own queue.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.token_bucket import TokenBucket
from flockmq_broker.server.admission.topic_access import PluginFailedError, until_answered
from flockmq_broker.storage.delivery_log.losses import CursorKind

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from flockmq_broker.server.clients.amqtt_port.rules import ForwardingRules, Rule
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry

_AT_ONCE: Final = 256
"""Messages that are taken from the log in one turn: a millisecond or two."""
_TOPICS_MAX: Final = 65_536
"""Maximum topics whose waiting messages are counted. On a further topic, a QoS 0 message may overtake waiting ones."""


async def read_forever(router: Router, cursor: LogCursor) -> AsyncIterator[LogEntry]:
    """Yield a cursor's entries. Each is marked as done when the next is requested."""
    while True:
        if not cursor.waiting:
            await cursor.wait(cursor.end)
        for entry in (await cursor.read(cursor.position, _AT_ONCE)).entries:
            yield entry
            cursor.advance([entry])
            router.ingress.request_flush()
        await asyncio.sleep(0)


class Backlog:
    """The waiting messages of one port. Create it before the node starts.

    Args:
        router: The server's router, which has the log.
        rules: The port's rules.
        name: The name under which the backlog is stored and reported.
        messages_s: The rate limit; None if there is none.
    """

    def __init__(
        self, router: Router, rules: ForwardingRules, name: str, messages_s: float | None
    ) -> None:
        self._router = router
        self._rules = rules
        self._messages_s = messages_s or 0.0
        self._rate = TokenBucket(max(1.0, self._messages_s), self._messages_s)
        keep_s = max((entry.keep_s for entry in rules.outward), default=0.0)
        # Release 0.6.0 joined amqtt by a bridge, and stored its cursors under these names.
        self._cursor = router.log_cursor(CursorKind.BRIDGE, name, (), 0.0)
        self._cursor_with_keep = router.log_cursor(CursorKind.BRIDGE, f"{name} (keep)", (), keep_s)
        self.cursors = self._cursor, self._cursor_with_keep
        self._logged: Counter[tuple[str, bool]] = Counter()
        """Waiting messages by topic and retain flag."""

    def __bool__(self) -> bool:
        return bool(self._cursor.waiting or self._cursor_with_keep.waiting)

    def has_value(self, topic: str) -> bool:
        """Return whether a retained value waits. A new subscriber gets it later, behind its predecessors."""
        return (topic, True) in self._logged and bool(self)

    def admit(self, topic: str, qos: int, rule: Rule | None, *, retained: bool) -> LogCursor | bool:
        """Apply the rate limit to a message from the fleet. `rule` is None while the plugins decide about its topic.

        Returns:
            True to forward the message now, False to drop it, or the log cursor in which it must wait.
        """
        if self._logged and not self:  # the log has lost some
            self._logged.clear()
        cursor = self._cursor_with_keep if rule is not None and rule.has_keep else self._cursor
        must_follow = (topic, retained) in self._logged and (retained or not self._messages_s)
        if rule is not None and not must_follow:
            if not (rule.has_keep or (qos and rule.outward_qos)):
                return self._take_token()
            if not cursor.waiting and self._take_token():
                return True
        if must_follow or len(self._logged) < _TOPICS_MAX:
            self._logged[topic, retained] += 1
        return cursor

    async def drain(self, cursor: LogCursor, deliver: Callable[[LogEntry, Rule], None]) -> None:
        """Deliver a cursor's messages as the rate limit allows, until cancelled."""
        async for entry in read_forever(self._router, cursor):
            rule = await self._decide(entry)
            if rule is not None and rule.outward_qos is not None and not entry.has_expired:
                may_wait = rule.has_keep or entry.qos or entry.retained
                while not (has_token := self._take_token()) and may_wait:  # noqa: ASYNC110 - tokens come with time
                    await asyncio.sleep((1 - self._rate.tokens) / self._messages_s)
                if has_token and self._router.may_wait(entry.topic):
                    deliver(entry, rule)
            key = entry.topic, entry.retained
            self._logged[key] -= 1
            if self._logged[key] <= 0:
                del self._logged[key]

    async def _decide(self, entry: LogEntry) -> Rule | None:
        """Return the rule for a message. While the plugins fail, it waits, or at QoS 0, gets None."""
        ask, patience_s = (
            partial(self._rules.decide, entry.topic),
            inf if entry.qos or entry.retained else 0,
        )
        try:
            return await until_answered(ask, self._router.limits, patience_s)
        except PluginFailedError:
            return None

    def _take_token(self) -> bool:
        if not self._messages_s:
            return True
        self._rate.refill(time.monotonic())
        if self._rate.tokens < 1:
            return False
        self._rate.spend(1)
        return True
