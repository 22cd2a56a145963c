"""Lists a device's clients for display: their identities, published topics and subscriptions."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.tables.departures import PROGRAM_PREFIX
from flockmq_broker.server.links.link import claimed_device
from flockmq_broker.server.transport.connection_slots import COMMANDS_PREFIX

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from flockmq_broker.server.clients.sessions.session import Session

SHOWN_MAX: Final = 5
"""Maximum topics that are listed per client; the rest are only counted. More do not fit in a row."""


class TopicPreview(NamedTuple):
    """The first few entries of a list of topics or filters, and the list's length."""

    first: tuple[str, ...]
    total: int


class ClientRow(NamedTuple):
    """One client in the list."""

    name: str
    """The client id."""
    who: str
    """The client's certificate identity or user; empty for a program at flockmq's port of this device."""
    is_connected: bool
    publishes: TopicPreview
    """The topics on which the client has recently published."""
    subscribes: TopicPreview
    waiting: int
    """The number of messages that wait for the client."""


def list_clients(sessions: Iterable[Session]) -> list[ClientRow]:
    """Return the clients, connected ones first."""
    rows = [
        ClientRow(
            session.sent_id,
            _who(session),
            session.output is not None,
            _preview(session.writable_topics),
            _preview(session.subscriptions),
            session.waiting,
        )
        for session in _clients(sessions)
    ]
    return sorted(rows, key=lambda row: (not row.is_connected, row.name))


def count_connected(sessions: Iterable[Session]) -> int:
    """Return the number of connected clients."""
    return sum(session.output is not None for session in _clients(sessions))


def is_program(client_id: str) -> bool:
    """Return whether a client is a user's program, and neither another device nor a command of flockmq."""
    if (device := claimed_device(client_id)) is not None:
        return device.startswith(PROGRAM_PREFIX)
    return not client_id.startswith(COMMANDS_PREFIX)


def writers_of(sessions: Iterable[Session], topic: str) -> list[str]:
    """Return the clients that have published on a topic lately."""
    return sorted(
        session.sent_id for session in _clients(sessions) if topic in session.writable_topics
    )


def _who(session: Session) -> str:
    who, login = session.client.described(""), session.client.amqtt
    return who if login is None else f"{who or login.username or 'a client'} at amqtt's port"


def _clients(sessions: Iterable[Session]) -> Iterator[Session]:
    """Return the sessions of ordinary clients, without the links of other devices."""
    return (session for session in sessions if claimed_device(session.client_id) is None)


def _preview(topics: Collection[str]) -> TopicPreview:
    return TopicPreview(tuple(sorted(islice(topics, SHOWN_MAX))), len(topics))
