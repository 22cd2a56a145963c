"""Answers will queries: another device has lost a client, and asks whether it is connected here.

Decides: when two connections are the same client.

- They are if client id and will topic match.
- A program may restart here with a different will or none. It is the same client if the client id matches and this
  device has published the current retained value on the old will's topic. The client id alone proves nothing, since
  programs on different devices often share one.
- A board with a random id is the same client if it has just connected, has a retained will on that topic, and has
  published the topic's value.

A connection that is older than the lost one may be half open. It counts only once its client has shown a sign of life.
A connection that began after the lost client was last seen counts even if it has ended: its client has said goodbye
here, or has left a newer will.

A client that moves may take a moment to connect and publish, so a query stays open until the querying device publishes
the will.

After a network partition, the other side's queries and wills arrive together. Queries are remembered, so that this
device can recognise a will whose client is connected here.
"""

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.wills.answers import FOR_GOOD
from flockmq_broker.server.clients.wills.client_notice import ClientNotice, LostConnection
from flockmq_broker.server.clients.wills.will import RegisteredWill
from flockmq_broker.server.ingress import Ingress
from flockmq_broker.server.limits import QUESTION_WILLS_MAX, Limits

_CHECKS: Final = 4
"""How many times an open query is checked for its client. The value is an estimate."""
_OPEN_MAX: Final = 8 * QUESTION_WILLS_MAX
"""Maximum open queries (3 MB): enough for 15 neighbours of a lost device, each of which asks for 512 clients."""
_CONNECTS_MAX: Final = 4_096
"""Maximum clients whose last connect is remembered (0.7 MB): eight times as many as can be connected."""


class _Query(NamedTuple):
    """A query about one client."""

    key: str
    number: int
    """The id of the query."""
    lost: LostConnection
    client_hash: int
    """The hash of the client id."""
    topic_hash: int
    received_s: float
    """The monotonic time at which the query arrived."""


class WillQueries:
    """The open will queries that one device has received.

    Args:
        ingress: The node.
        limits: The broker's limits.
        sessions: The sessions of the device's clients.
        wills: The connected clients' wills, by key.
        newcomers: Returns the will topic hashes of clients that may have reconnected with another id.
        answer: Called with each notice that answers queries.
    """

    def __init__(
        self,
        ingress: Ingress,
        limits: Limits,
        sessions: Mapping[str, Session],
        wills: Mapping[str, RegisteredWill],
        newcomers: Callable[[], set[int]],
        answer: Callable[[ClientNotice], None],
    ) -> None:
        self._ingress = ingress
        self._limits = limits
        self._sessions = sessions
        self._wills = wills
        self._newcomers = newcomers
        self._answer = answer
        self._open: deque[_Query] = deque(maxlen=_OPEN_MAX)
        self._connects: OrderedDict[str, float] = OrderedDict()
        """By will key: the monotonic time at which a client last connected here, even if it has left."""
        self._lost: OrderedDict[tuple[int, int], None] = OrderedDict()
        """The (client id, will topic) hashes of recent queries, whether open or not."""
        self._timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Stop answering queries."""
        self._open.clear()

    def on_notice(self, notice: ClientNotice) -> None:
        """Register and answer another device's queries."""
        now_s = time.monotonic()
        for key, hashes, lost in zip(notice.gone, notice.wills, notice.lost, strict=False):
            self._open.append(_Query(key, notice.query, lost, *hashes, now_s))
            store_newest(self._lost, hashes, None, QUESTION_WILLS_MAX)
        # The answer is sent in a later turn than the query.
        asyncio.get_running_loop().call_soon(self._check)

    def has_connected_since(self, key: str, since_s: float) -> bool:
        """Return whether a client has connected here with this will key since a monotonic time."""
        return key in self._connects and self._connects[key] > since_s

    def has_moved_here(self, client_hash: int, topic_hash: int) -> bool:
        """Return whether another device's client is connected here, with a different will or none."""
        return (
            self._ingress.known_wills.published(topic_hash) > 0 and client_hash in self._connected()
        )

    def moved_here(self, topic: str) -> list[SessionOutput | None]:
        """Return the connections of clients that other devices reported lost with a will on this topic."""
        topic_hash = text_hash(topic)
        lost = {client for client, will_topic in self._lost if will_topic == topic_hash}
        return [
            session.output
            for session in self._sessions.values()
            if lost and session.output is not None and text_hash(session.sent_id) in lost
        ]

    def client_connected(self, key: str) -> None:
        """Record that a client has just registered the will with this key, and answer open queries about it."""
        store_newest(self._connects, key, time.monotonic(), _CONNECTS_MAX)
        if any(query.key == key for query in self._open):
            self._check()

    def _check(self) -> None:
        """Answer the queries whose clients are connected here, and schedule another check for the rest."""
        answer_s, notice = self._limits.will_answer_s, ClientNotice()
        queries = [query for query in self._open if query.received_s + answer_s > time.monotonic()]
        self._open.clear()
        changed = self._with_other_will(queries)
        for query in queries:
            if self.has_connected_since(query.key, query.received_s - query.lost.silent_ms / 1000):
                notice.answered.append((query.lost.number, FOR_GOOD))
            elif query.key in changed or self._is_alive_here(query):
                notice.answered.append((query.lost.number, query.number))
            else:
                self._open.append(query)
                continue
            notice.here.append(query.key)
            if len(notice.here) == QUESTION_WILLS_MAX:
                self._answer(notice)
                notice = ClientNotice()
        if notice.here:
            self._answer(notice)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if self._open:
            self._timer = asyncio.get_running_loop().call_later(answer_s / _CHECKS, self._check)

    def _is_alive_here(self, query: _Query) -> bool:
        """Return whether a query's client is connected here with the same will topic. An older connection is probed."""
        registration, age_ms = self._wills.get(query.key), query.lost.age_ms
        if registration is None:
            return False
        if age_ms is None or self.has_connected_since(query.key, query.received_s - age_ms / 1000):
            return True
        waited_s = time.monotonic() - query.received_s
        since_s = asyncio.get_running_loop().time() - waited_s
        return registration.output is None or registration.output.is_seen_since(since_s)

    def _with_other_will(self, queries: list[_Query]) -> set[str]:
        """Return the keys of the queries whose clients are connected here with another will or another id."""
        published = self._ingress.known_wills.published
        moved = [
            query
            for query in queries
            if query.key not in self._wills and published(query.topic_hash)
        ]
        if not moved:
            return set()
        connected, newcomers = self._connected(), self._newcomers()
        return {
            query.key
            for query in moved
            if query.client_hash in connected or query.topic_hash in newcomers
        }

    def _connected(self) -> set[int]:
        """Return the hashes of the connected clients' ids, as they sent them."""
        sessions = self._sessions.values()
        return {text_hash(session.sent_id) for session in sessions if session.output is not None}
