"""Answers the questions of devices that have lost clients, if these are connected here.

Decides: which clients are the same. One with the same client id and the same will topic is. A program may also restart
here with another will or with none. It is then the same if this device has published the present retained value on the
old will's topic. The client id alone shows nothing, since programs of different devices often have the same. A board
with a random id is the same if it has just come, with a retained will on that topic, and has published its value.

A client that moves may take a moment to connect and to publish, so a question stays open until the device that asked
publishes the will.

After a network split, questions and wills of the other part arrive together. Questions are remembered, so this device
knows whether such a will is that of a client which is connected here.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Container, Mapping
from typing import Final, NamedTuple

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.clients.sessions.output import Output
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.wills.client_notice import ClientNotice
from flockmq_broker.server.ingress import Ingress
from flockmq_broker.server.limits import QUESTION_WILLS_MAX, Limits

_LOOKS: Final = 4
"""How often to look for the client of an open question. Guess."""


class _Question(NamedTuple):
    """A question about one client."""

    client_hash: int
    """Of its id; 0 if the asking device runs an earlier release."""
    topic_hash: int
    until_s: float


class Questions:
    """The open questions to one device.

    Args:
        ingress: The node.
        limits: Bounds.
        sessions: The sessions of its clients.
        wills: The keys of their wills.
        newcomers: Returns the hashes of the will topics of clients that may have come with another id.
        answer: Called with the keys of clients that are connected here.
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
        self._open: dict[str, _Question] = {}
        self._lost: OrderedDict[tuple[int, int], None] = OrderedDict()
        """The hashes in the last questions, open or not: of client ids and of will topics."""
        self._timer: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Answer nothing any more."""
        self._open.clear()

    def on_notice(self, notice: ClientNotice) -> None:
        """Answer the questions of another device."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._limits.will_answer_s
        for at, key in enumerate(notice.gone):
            hashes = notice.wills[at] if at < len(notice.wills) else (0, 0)
            self._open.pop(key, None)
            self._open[key] = _Question(*hashes, until_s)
            self._lost[hashes] = None
            self._lost.move_to_end(hashes)
            if len(self._lost) > QUESTION_WILLS_MAX:
                self._lost.popitem(last=False)
        while len(self._open) > QUESTION_WILLS_MAX:
            del self._open[next(iter(self._open))]
        if self._open:
            loop.call_soon(self._look)  # in a later turn than the question

    def has_moved_here(self, client_hash: int, topic_hash: int) -> bool:
        """Return whether another device's client is connected here, with another will or with none."""
        return (
            self._ingress.known_wills.published(topic_hash) > 0 and client_hash in self._connected()
        )

    def moved_here(self, topic: str) -> list[Output | None]:
        """Return the connections of clients that other devices took for lost, with a will on this topic."""
        topic_hash = text_hash(topic)
        lost = {client for client, will_topic in self._lost if will_topic == topic_hash}
        return [
            session.output
            for session in self._sessions.values()
            if lost and session.output is not None and text_hash(session.sent_id) in lost
        ]

    def client_connected(self, key: str) -> None:
        """Answer a question about the client that has just left this will here."""
        if key in self._open:
            self._look()

    def _look(self) -> None:
        """Answer the questions whose clients are here, and look again later for the others."""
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
            self._timer = loop.call_later(self._limits.will_answer_s / _LOOKS, self._look)

    def _find_here(self) -> list[str]:
        here = [key for key in self._open if key in self._wills]
        moved = [
            key
            for key, question in self._open.items()
            if key not in self._wills and self._ingress.known_wills.published(question.topic_hash)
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
        """Return the hashes of the ids that connected clients have sent."""
        sessions = self._sessions.values()
        return {text_hash(session.sent_id) for session in sessions if session.output is not None}
