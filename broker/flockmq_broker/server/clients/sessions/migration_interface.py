"""The interface between the embedded broker and what moves its sessions between devices (`flockmq_broker/server/migration/`)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.losses import Movable
    from flockmq_broker.storage.delivery_log.reader import Reader


class Tap(ABC):
    """A subscriber that stands for a session of another device."""

    @abstractmethod
    def take(self, entry: Entry) -> Reader | None:
        """Take a message of the mesh at QoS 1 or 2. Return a reader if it is to be logged for that."""


class Moves(Protocol):
    """What the broker tells about its sessions."""

    async def bring(self, name: str, client: AdmittedClient, address: str, *, clean: bool) -> bool:
        """Bring the session of a client on another machine here. Return False if the client must try again."""

    def on_connected(self, session: Session, address: str, *, clean: bool) -> None:
        """Note that a client has got its CONNACK; without an address it is on this machine."""

    def on_left(self, session: Session) -> None:
        """Note that a client's connection has ended, and its session stays."""

    def on_filter(self, session: Session, topic_filter: str) -> None:
        """Note that a subscription of a persistent session has begun, changed or ended."""

    def delays(self, session: Session, answer: Callable[[], None]) -> bool:
        """Return whether the answer to a change of filters waits for another device. It is then called later."""

    def on_removed(self, session: Session) -> None:
        """Note that a persistent session has ended."""

    def statistics(self) -> Movable:
        """Return how many sessions can move."""

    def on_message(self, payload: bytes, sender: str) -> None:
        """Take a message of another device about sessions."""
