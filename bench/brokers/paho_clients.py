"""A publisher and a subscriber with paho's default settings, each in a process of its own, at QoS 1."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import TYPE_CHECKING, Any, Final, Literal

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from bench.common.role import BenchRole

if TYPE_CHECKING:
    from collections.abc import Sized

__all__ = ["PAYLOAD_BYTES", "PahoPublisher", "PahoSubscriber"]

PAYLOAD_BYTES: Final = 120
STALLED_S: Final = 20.0
QUEUED_MAX: Final = 1_000
"""Maximum messages queued in paho at full speed. Paho sends 20, and waits for their acknowledgements."""


def _wait_for(found: Sized, count: int) -> None:
    waits_until_s = time.monotonic() + STALLED_S
    while len(found) < count and time.monotonic() < waits_until_s:
        time.sleep(0.001)


class _PahoRole(BenchRole):
    """A connected client."""

    async def open(
        self,
        *,
        port: int,
        transport: Literal["tcp", "websockets"] = "tcp",
        unacknowledged_max: int = 20,
    ) -> None:
        """Connect, and return when the broker has answered."""
        ready = threading.Event()
        self._topic = f"bench/{transport}/{unacknowledged_max}"
        self._client = paho.Client(CallbackAPIVersion.VERSION2, transport=transport)
        self._client.max_inflight_messages_set(unacknowledged_max)
        self._prepare(ready)
        self._client.connect("127.0.0.1", port)
        self._client.loop_start()
        if not await asyncio.to_thread(ready.wait, STALLED_S):
            raise TimeoutError(f"no answer within {STALLED_S:g} s")

    def _prepare(self, ready: threading.Event) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()
        self._client.loop_stop()


class PahoSubscriber(_PahoRole):
    """Records when messages arrive, in ns of the monotonic clock."""

    def _prepare(self, ready: threading.Event) -> None:
        self._arrived: list[tuple[int, int]] = []
        self._client.on_connect = lambda client, *_: client.subscribe(self._topic, 1)
        self._client.on_subscribe = lambda *_: ready.set()
        self._client.on_message = self._on_message

    def _on_message(self, _client: Any, _data: Any, message: paho.MQTTMessage) -> None:
        self._arrived.append((int(message.payload), time.monotonic_ns()))

    async def take(self, *, count: int) -> list[int]:
        """Return when each message of a window arrived. Fewer or more than `count` are a problem.

        Raises:
            ValueError: Messages were lost, duplicated or reordered.
        """
        await asyncio.to_thread(_wait_for, self._arrived, count)
        arrived, self._arrived = self._arrived, []
        if [number for number, _ in arrived] != list(range(count)):
            raise ValueError(f"{len(arrived)} messages arrived of {count}, or not in order")
        return [at_ns for _, at_ns in arrived]


class PahoPublisher(_PahoRole):
    """Publishes numbered messages, and records when they were sent and acknowledged."""

    def _prepare(self, ready: threading.Event) -> None:
        self._acknowledged: dict[int, int] = {}
        self._client.on_connect = lambda *_: ready.set()
        self._client.on_publish = self._on_publish

    def _on_publish(self, _client: Any, _data: Any, packet_id: int, *_: Any) -> None:
        self._acknowledged[packet_id] = time.monotonic_ns()

    async def publish(self, *, count: int, rate: float | None) -> list[tuple[int, int]]:
        """Publish at a rate, or at full speed; return when each message was sent and acknowledged."""
        return await asyncio.to_thread(self._publish, count, rate)

    def _publish(self, count: int, rate: float | None) -> list[tuple[int, int]]:
        self._acknowledged.clear()
        sent: list[tuple[int, int]] = []
        started_s = time.monotonic()
        for number in range(count):
            if rate is not None:
                time.sleep(max(0.0, started_s + number / rate - time.monotonic()))
            while number - len(self._acknowledged) >= QUEUED_MAX:
                time.sleep(0.0002)
            sent_ns = time.monotonic_ns()
            payload = str(number).zfill(PAYLOAD_BYTES)
            sent.append((self._client.publish(self._topic, payload, qos=1).mid, sent_ns))
        _wait_for(self._acknowledged, count)
        return [(sent_ns, self._acknowledged[packet_id]) for packet_id, sent_ns in sent]
