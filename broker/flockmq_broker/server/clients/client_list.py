"""The clients of a device as people see them: who they are, what they publish and what they subscribe to."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.server.links.link import claimed_device

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from flockmq_broker.server.clients.sessions.session import Session

__all__ = ["ClientRow", "Shown", "list_clients", "writers_of"]

SHOWN_MAX: Final = 5
"""Topics of a client that are named; the others are counted. More do not fit in a row."""


class Shown(NamedTuple):
    """The first of some topics or filters, and how many there are."""

    first: tuple[str, ...]
    total: int


class ClientRow(NamedTuple):
    """One client."""

    name: str
    """Its client id."""
    who: str
    """Its certificate or user; empty for a program on this device."""
    is_connected: bool
    publishes: Shown
    """The topics on which it has published lately."""
    subscribes: Shown
    waiting: int
    """Messages that wait until it reads them."""


def list_clients(sessions: Iterable[Session]) -> list[ClientRow]:
    """Return the clients, those that are connected first."""
    rows = [
        ClientRow(
            session.sent_id,
            session.client.described(""),
            session.output is not None,
            _shown(session.writable_topics),
            _shown(session.subscriptions),
            session.waiting,
        )
        for session in _clients(sessions)
    ]
    return sorted(rows, key=lambda row: (not row.is_connected, row.name))


def writers_of(sessions: Iterable[Session], topic: str) -> list[str]:
    """Return the clients that have published on a topic lately."""
    return sorted(each.sent_id for each in _clients(sessions) if topic in each.writable_topics)


def _clients(sessions: Iterable[Session]) -> Iterator[Session]:
    """Leave out the links of other devices."""
    return (session for session in sessions if claimed_device(session.client_id) is None)


def _shown(topics: Collection[str]) -> Shown:
    return Shown(tuple(sorted(islice(topics, SHOWN_MAX))), len(topics))
