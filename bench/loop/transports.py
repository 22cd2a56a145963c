"""Publish and subscribe on zenoh and on MQTT, each in the quickest way that its Python client offers."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Protocol

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from bench.systems.zenoh import LOOPBACK, open_session

if TYPE_CHECKING:
    from collections.abc import Callable

    Receive = Callable[[str, bytes], None]

__all__ = ["MqttTransport", "Transport", "ZenohTransport"]


class Transport(Protocol):
    """A connection that passes each message below a prefix to a callback, in a thread of its own."""

    def publish(self, topic: str, payload: bytes) -> None:
        """Publish without acknowledgement."""

    def close(self) -> None:
        """Disconnect."""


class MqttTransport:
    """paho at QoS 0, without Nagle's algorithm."""

    def __init__(self, port: int, prefix: str, receive: Receive, host: str = "127.0.0.1") -> None:
        self._client = client = paho.Client(CallbackAPIVersion.VERSION2)
        client.on_message = lambda _client, _data, message: receive(
            message.topic, bytes(message.payload)
        )
        client.connect(host, port)
        connection = client.socket()
        assert isinstance(connection, socket.socket)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.subscribe(f"{prefix}/#")
        client.loop_start()

    def publish(self, topic: str, payload: bytes) -> None:
        """Publish at QoS 0."""
        self._client.publish(topic, payload)

    def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()
        self._client.loop_stop()


class ZenohTransport:
    """A zenoh router inside the program, so that no further process is on the way."""

    def __init__(
        self,
        listen: int | None,
        connect: int | None,
        prefix: str,
        receive: Receive,
        at: str = LOOPBACK,
    ) -> None:
        self._session = open_session(listen, connect, at)
        self._subscriber = self._session.declare_subscriber(
            f"{prefix}/**", lambda sample: receive(str(sample.key_expr), sample.payload.to_bytes())
        )

    def publish(self, topic: str, payload: bytes) -> None:
        """Publish without waiting for a batch."""
        self._session.put(topic, payload, express=True)

    def close(self) -> None:
        """Disconnect."""
        self._subscriber.undeclare()
        self._session.close()
