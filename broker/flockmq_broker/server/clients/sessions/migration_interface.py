"""The interface between the embedded broker and session migration (`flockmq_broker/optional/migration/`)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Protocol

from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.contract import Route, classify

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.losses import MigrationStatistics


def is_transferable(topic: str) -> bool:
    """Return whether a topic's messages may be transferred with a session.

    Only topics that reach every device qualify. Others, such as calls, never leave their device.
    """
    return classify(topic).route in {Route.TREE, Route.FLOOD} and topic != CLIENTS_TOPIC


class MessageTap(ABC):
    """A subscriber that collects messages on behalf of a session on another device, or of amqtt's plugins."""

    @abstractmethod
    def take(self, entry: LogEntry) -> LogCursor | None:
        """Receive a transferable QoS 1 or 2 message. Return a log cursor if the message is to be logged for it.

        All taps get the same entry, so copy it before appending it to the log later.
        """


class MigrationHooks(Protocol):
    """The session events that the broker reports to session migration."""

    async def fetch_session(
        self, name: str, client: AdmittedClient, address: str, *, clean: bool
    ) -> bool:
        """Fetch the session of a client on another machine to this device. Return False if the client must retry."""

    def on_connected(self, session: Session, address: str, *, clean: bool) -> None:
        """Record that a client was sent its CONNACK. An empty address means a client on this machine."""

    def on_left(self, session: Session) -> None:
        """Record that a client's connection has ended while its session persists."""

    def on_filter(self, session: Session, topic_filter: str) -> None:
        """Record that a subscription of a persistent session was added, changed or removed."""

    def defers_reply(self, session: Session, answer: Callable[[], None]) -> bool:
        """Return whether a SUBACK or UNSUBACK must wait for another device. If so, the callback sends it later."""

    def on_expired(self, session: Session) -> None:
        """Record that a session has expired. `on_removed` follows."""

    def on_removed(self, session: Session) -> None:
        """Note that a persistent session has ended."""

    def statistics(self) -> MigrationStatistics:
        """Return the numbers of migratable and replicated sessions."""

    def on_message(self, payload: bytes, sender: str) -> None:
        """Handle a session migration message from another device."""
