"""Answers will queries: another device has lost a client, and asks whether it is connected here.

Decides: when two connections are the same client.

- They are if client id and will topic match.
- A program may restart here with a different will or none. It is the same client if the client id matches and this
  device has published the current retained value on the old will's topic. The client id alone proves nothing, since
  programs on different devices often share one.
- A board with a random id is the same client if it has just connected, has a retained will on that topic, and has
  published the topic's value.

A client that moves may take a moment to connect and publish, so a query stays open until the querying device publishes
the will.

After a network partition, the other side's queries and wills arrive together. Queries are remembered, so that this
device can recognise a will whose client is connected here.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Container, Mapping
from typing import Final, NamedTuple

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.wills.client_notice import ClientNotice
from flockmq_broker.server.ingress import Ingress
from flockmq_broker.server.limits import QUESTION_WILLS_MAX, Limits

_CHECKS: Final = 4
"""How many times an open query is checked for its client. The value is an estimate."""


class _Query(NamedTuple):
    """A query about one client."""

    client_hash: int
    """The hash of the client id; 0 if the querying device runs an earlier release."""
    topic_hash: int
    until_s: float


class WillQueries:
    """The open will queries that one device has received.

    Args:
        ingress: The node.
        limits: The broker's limits.
        sessions: The sessions of the device's clients.
        wills: The keys of the connected clients' wills.
        newcomers: Returns the will topic hashes of clients that may have reconnected with another id.
        answer: Called with the will keys of the clients that are connected here.
    """

    def __init__(
        self,
        ingress: Ingress,
        limits: Limits,
        sessions: Mapping[str, Session],
        wills: Container[str],
        newcomers: Callable[[], set[int]],
        answer: Callable[[list[str]], None],
    ) -> None:
        self._ingress = ingress
        self._limits = limits
        self._sessions = sessions
        self._wills = wills
        self._newcomers = newcomers
        self._answer = answer
        self._open: dict[str, _Query] = {}
        self._lost: OrderedDict[tuple[int, int], None] = OrderedDict()
        """The (client id, will topic) hashes of recent queries, whether open or not."""
        self._timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Stop answering queries."""
        self._open.clear()

    def on_notice(self, notice: ClientNotice) -> None:
        """Register and answer another device's queries."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._limits.will_answer_s
        for at, key in enumerate(notice.gone):
            hashes = notice.wills[at] if at < len(notice.wills) else (0, 0)
            self._open.pop(key, None)
            self._open[key] = _Query(*hashes, until_s)
            self._lost[hashes] = None
            self._lost.move_to_end(hashes)
            if len(self._lost) > QUESTION_WILLS_MAX:
                self._lost.popitem(last=False)
        while len(self._open) > QUESTION_WILLS_MAX:
            del self._open[next(iter(self._open))]
        if self._open:
            loop.call_soon(self._check)  # answer in a later turn than the query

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
        """Answer an open query about the client that has just registered the will with this key."""
        if key in self._open:
            self._check()

    def _check(self) -> None:
        """Answer the queries whose clients are connected here, and schedule another check for the rest."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        self._open = {key: each for key, each in self._open.items() if each.until_s > now_s}
        if here := self._find_here():
            for key in here:
                del self._open[key]
            self._answer(here)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if self._open:
            self._timer = loop.call_later(self._limits.will_answer_s / _CHECKS, self._check)

    def _find_here(self) -> list[str]:
        here = [key for key in self._open if key in self._wills]
        moved = [
            key
            for key, query in self._open.items()
            if key not in self._wills and self._ingress.known_wills.published(query.topic_hash)
        ]
        if not moved:
            return here
        connected, newcomers = self._connected(), self._newcomers()
        return here + [
            key
            for key in moved
            if self._open[key].client_hash in connected or self._open[key].topic_hash in newcomers
        ]

    def _connected(self) -> set[int]:
        """Return the hashes of the connected clients' ids, as they sent them."""
        sessions = self._sessions.values()
        return {text_hash(session.sent_id) for session in sessions if session.output is not None}
