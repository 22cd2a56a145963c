"""The calls of the server to amqtt's port (`amqtt_port/`), which only a device with `[amqtt]` imports."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from flockmq_broker.server.clients.wills.will import WillRules

if TYPE_CHECKING:
    import asyncio

    from flockmq_broker.mqtt.client_packets import Connect
    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.sessions.trie import Targets
    from flockmq_broker.server.ingress import MessageSource


class InitialValue(NamedTuple):
    """A retained message that is sent to a new subscription."""

    topic: str
    payload: bytes
    qos: int
    properties: bytes | None = None
    """Its MQTT 5 properties; None if the node has them."""


class PortHooks(Protocol):
    """The port as a whole: see `AmqttPort`."""

    ports: dict[str, int]

    def count_connections(self) -> int:
        """Return the number of open connections."""

    async def start(self) -> None:
        """Accept clients."""

    async def close(self) -> None:
        """Close all listeners and connections."""


class ClientHooks(Protocol):
    """One connection at the port: see `AmqttClient`."""

    hears_packets: bool

    def read_connect(self, flags: int, body: bytes, transport: asyncio.Transport) -> Connect:
        """Parse the CONNECT."""

    async def admit(self, connect: Connect) -> AdmittedClient:
        """Authenticate the client."""

    def on_opened(self, session: Session, *, is_resumed: bool) -> None:
        """Note that the client has got its session."""

    def on_closed(self) -> None:
        """Note the end of the connection."""

    def refuses_link(self, topic_filter: str) -> bool:
        """Return whether a filter asks for a link that the listener does not carry."""

    def on_filter(self, topic_filter: str, qos: int | None) -> None:
        """Note that the client has subscribed, or with None, unsubscribed."""

    def before_publish(
        self, session: Session, topic: str, payload: bytes, flags: int, packet_id: int
    ) -> bytes:
        """Return the payload to publish. Raises `AccessUndecidedError` if it must wait for `prepare_publish`."""

    async def prepare_publish(self, topic: str) -> None:
        """Wait for the plugins."""

    def on_published(
        self, topic: str, payload: bytes, flags: int, packet_id: int, code: int
    ) -> None:
        """Note that a publish was handled or dropped."""

    def on_packet(self, kind: int, flags: int, body: bytes) -> None:
        """Note that a packet has arrived."""

    def on_written(self, data: bytes) -> None:
        """Note that packets are sent."""


class TopicBridgeHooks(WillRules, Protocol):
    """The port's rules for messages, subscriptions and wills: see `TopicBridge`."""

    def publish(
        self,
        session: Session | None,
        topic: str,
        payload: bytes,
        qos: int,
        retained: bool,  # noqa: FBT001 - by position, for speed
        properties: bytes,
        since_ns: int,
    ) -> int:
        """Publish a message of one of the port's clients."""

    def select(
        self,
        targets: Targets[Any],
        topic: str,
        payload: bytes,
        qos: int,
        retained: bool,  # noqa: FBT001 - by position, for speed
        source: MessageSource | None,
    ) -> Targets[Any]:
        """Restrict the subscribers of a routed message."""

    def forget_routed(self) -> None:
        """Forget who has published this turn's messages, now that all of them are routed."""

    def hides(self, session: Session, topic: str) -> bool:
        """Return whether the fleet's messages on a topic do not reach a session."""

    def is_request(self, topic: str) -> bool:
        """Return whether a client's message is for the plugins alone."""

    def filter_problem(self, session: Session, topic_filter: str) -> str:
        """Return why a session of the port cannot use a filter; empty if it can."""

    def initial_values(
        self, session: Session, topic_filter: str, options: int, values: list[InitialValue]
    ) -> list[InitialValue]:
        """Return the retained messages for a new subscription, given those of the fleet."""
