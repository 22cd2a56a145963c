"""MQTT clients at both ends of a row of brokers: paho, the most common one, at QoS 1.

It reads and writes in its own thread, and its callback reduces directly; no other Python client does
less between socket and callback.
"""

from __future__ import annotations

import asyncio
import threading
from typing import Any, Final

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from bench.systems.publisher_and_reducer import PublisherRole, ReducerRole

__all__ = ["PahoPublisher", "PahoReducer"]

FILTER: Final = "flock/#"
CONNECT_S: Final = 60.0
WINDOW_MQTT: Final = 250
"""Messages in flight. Mosquitto and paho search all unacknowledged messages for each acknowledgement. A row
of Mosquitto carried 9,000/s at 150 us of CPU time with 250 in flight, 7,900/s at 197 us with 1,000, and 2,300/s
at 430 us with 16,000 (measured)."""
INFLIGHT_MAX: Final = 20_000
"""Paho's in-flight limit: more than is ever in flight, so that no client waits for single acknowledgements."""


def _paho(port: int, name: str) -> paho.Client:
    client = paho.Client(CallbackAPIVersion.VERSION2, client_id=name)
    client.max_inflight_messages_set(INFLIGHT_MAX)
    client.max_queued_messages_set(0)
    client.connect("127.0.0.1", port)
    return client


class PahoPublisher(PublisherRole):
    """Publishes with paho."""

    window = WINDOW_MQTT

    async def connect(self, *, port: int) -> None:
        """Connect."""
        connected = threading.Event()
        self._client = _paho(port, "near")
        self._client.on_connect = lambda *_: connected.set()
        self._client.loop_start()
        if not await asyncio.to_thread(connected.wait, CONNECT_S):
            raise TimeoutError(f"no CONNACK within {CONNECT_S:g} s")

    def send(self, topic: str, payload: bytes) -> None:
        """Publish one update."""
        self._client.publish(topic, payload, qos=1)

    async def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()
        self._client.loop_stop()


class PahoReducer(ReducerRole):
    """Reduces in paho's callback."""

    async def connect(self, *, port: int) -> None:
        """Subscribe."""
        subscribed = threading.Event()
        self._client = _paho(port, "far")
        self._client.on_subscribe = lambda *_: subscribed.set()
        self._client.on_connect = lambda client, *_: client.subscribe(FILTER, qos=1)
        self._client.on_message = self._on_message
        self._client.loop_start()
        if not await asyncio.to_thread(subscribed.wait, CONNECT_S):
            raise TimeoutError(f"no SUBACK within {CONNECT_S:g} s")

    def _on_message(self, _client: Any, _data: Any, message: paho.MQTTMessage) -> None:
        self.reducer.reduce_foreign([(message.topic, bytes(message.payload))])

    async def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()
        self._client.loop_stop()
