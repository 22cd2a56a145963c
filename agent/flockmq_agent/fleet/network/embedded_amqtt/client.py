"""`Client`: what flockmq keeps for one of amqtt's sessions, across its connections."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.mqtt import CLIENT_ID_BYTES_MAX
from flockmq_broker.api.node import CACHED_CHARACTERS_MAX

if TYPE_CHECKING:
    from amqtt.session import Session

    from flockmq_agent.fleet.network.embedded_amqtt.connection import Connection
    from flockmq_agent.fleet.network.embedded_amqtt.outbox import Outbox

__all__ = ["Client", "shown_id"]

_TOPICS_MAX: Final = 256
"""Published topics that are remembered for display. The page shows five, and the number of the others."""


def shown_id(session: Session) -> str:
    """Return a session's client id for logs and reports. amqtt accepts ids of any length and characters."""
    text: str = session.client_id[:CLIENT_ID_BYTES_MAX]
    return text if text.isprintable() else repr(text)


@dataclass(eq=False)
class Client:
    """The subscriptions and messages of one client id."""

    session: Session
    """The session of the latest accepted login, by which the plugins judge the client."""
    outbox: Outbox
    identity: tuple[str | None, str | None, bytes | None] | None = None
    """User name, password and certificate of that login; None in a session that a plugin has created."""
    connection: Connection | None = None
    filters: set[str] = field(default_factory=set)
    topics: set[str] = field(default_factory=set)
    """The topics on which it has recently published."""
    lost: int = 0

    @property
    def name(self) -> str:
        """The client id, for logs and reports."""
        return shown_id(self.session)

    def note_topic(self, topic: str) -> None:
        """Remember that the client publishes on a topic."""
        if len(self.topics) >= _TOPICS_MAX and topic not in self.topics:
            self.topics.pop()
        self.topics.add(topic[:CACHED_CHARACTERS_MAX])
