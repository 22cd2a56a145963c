"""The aiomqtt-based client of commands that print or save a stream of messages.

These commands run for a long time, so the import of aiomqtt does not matter. They need what paho implements and
`DeviceClient` leaves out: persistent sessions, subscription options, receiving at QoS 2, and MQTT 5 properties.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import aiomqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from flockmq.cli.connection.device_client import HUNG_UP, ConnectionEndedError
from flockmq_broker.api.mqtt import FAILURE, reason_text
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence

    from paho.mqtt.client import MQTTMessage
    from paho.mqtt.reasoncodes import ReasonCode

T = TypeVar("T")


@asynccontextmanager
async def listening(*, mqtt5: bool, **options: Any) -> AsyncIterator[ListeningClient]:
    """Connect a `ListeningClient` with these options. Raises `ConnectionEndedError`."""
    try:
        async with ListeningClient(mqtt5=mqtt5, **options) as client:
            yield client
    except aiomqtt.MqttError as error:
        code = _reason_code(error) or _reason_code(error.__cause__)
        raise ConnectionEndedError(str(error), code, error.__context__) from None


def _reason_code(error: BaseException | None) -> int:
    """Return the reason code of an aiomqtt error; 0 if it has none."""
    code = getattr(error, "rc", None)
    return int(getattr(code, "value", code) or 0)


class ListeningClient(aiomqtt.Client):
    """An MQTT client for subscribing.

    Args:
        mqtt5: Whether to use MQTT 5.
        expiry_s: Session expiry, as in `CommandSession`. The caller must `acknowledge` persistent sessions' messages.
        options: Passed to aiomqtt's client.
    """

    def __init__(
        self,
        *,
        mqtt5: bool,
        expiry_s: int | None = None,
        **options: Any,
    ) -> None:
        self._mqtt5 = mqtt5
        self._is_persistent = expiry_s is not None
        if self._is_persistent and self._mqtt5:
            properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]  # paho has no types there
            properties.SessionExpiryInterval = expiry_s
            options |= {"clean_start": False, "properties": properties}
        elif self._is_persistent:
            options["clean_session"] = False
        super().__init__(protocol=aiomqtt.ProtocolVersion.V5 if mqtt5 else None, **options)
        self._client.manual_ack_set(self._is_persistent)
        self.message_filter: Callable[[MQTTMessage], bool] | None = None
        """Optional filter that sees each message first. Only accepted messages are queued, which is much slower than
        filtering."""
        self.closing_reason = ""
        """The reason string of the broker's DISCONNECT (MQTT 5 only)."""
        self.suback_reason = ""
        """The reason string of the last SUBACK: why a filter was refused or only partly granted."""

    async def subscribe_all(
        self,
        topic_filters: Sequence[str],
        qos: int,
        *,
        as_published: bool = False,
        live_only: bool = False,
    ) -> str:
        """Subscribe. Return the first filter that the broker refuses, with the reason; empty if it refuses none.

        Args:
            topic_filters: The filters to subscribe to.
            qos: The maximum QoS of the messages.
            as_published: Keep the retain flag as it was published, also on live messages. Requires MQTT 5.
            live_only: Skip retained values from before the subscription. Requires MQTT 5; MQTT 3.1.1 even sends them
                again to a persistent session.
        """
        subscribe_options: Any = qos
        if self._mqtt5:
            handling = (
                SubscribeOptions.RETAIN_DO_NOT_SEND
                if live_only
                else SubscribeOptions.RETAIN_SEND_IF_NEW_SUB
                if self._is_persistent
                else SubscribeOptions.RETAIN_SEND_ON_SUBSCRIBE
            )
            subscribe_options = SubscribeOptions(
                qos, retainAsPublished=as_published, retainHandling=handling
            )
        codes: Iterable[int | ReasonCode] = await self.subscribe(
            [(topic_filter, subscribe_options) for topic_filter in topic_filters]
        )
        for topic_filter, code in zip(topic_filters, codes, strict=True):
            value = code if isinstance(code, int) else code.value
            if value >= FAILURE:
                return f"{topic_filter}: {reason_text(value)}"
        return ""

    def unsubscribe_nowait(self, topic_filter: str) -> None:
        """Unsubscribe without waiting for the answer, which on a slow link may take longer than any time-out."""
        self._client.on_unsubscribe = None
        self._client.unsubscribe(topic_filter)

    async def received(self) -> AsyncIterator[aiomqtt.Message]:
        """Yield messages as they arrive.

        Drains the whole queue each time. aiomqtt needs several event loop iterations to yield a message, but reads a
        new message in every iteration, so its queue would grow.
        """
        async for message in self.messages:
            yield message
            while not self._queue.empty():
                yield self._queue.get_nowait()

    def acknowledge(self, message: aiomqtt.Message) -> None:
        """Acknowledge a message of a persistent session; the broker stores the message until then.

        Messages of other sessions are acknowledged automatically on arrival.
        """
        self._client.ack(message.mid, message.qos)

    async def _wait_for(self, fut: Awaitable[T], timeout: float | None) -> T:
        """Wait for the broker's answer.

        aiomqtt uses asyncio's `wait_for`, which on Python 3.11 swallows a cancellation that coincides with the answer.
        The command would then run on after Ctrl-C.
        """
        try:
            async with time_limit(timeout or self.timeout):
                return await fut
        except TimeoutError:
            raise aiomqtt.MqttError("Operation timed out") from None

    def _on_message(self, client: Any, userdata: Any, message: MQTTMessage) -> None:
        if self.message_filter is None or self.message_filter(message):
            super()._on_message(client, userdata, message)

    def _on_subscribe(
        self, client: Any, userdata: Any, mid: int, reason_codes: Any, properties: Any = None
    ) -> None:
        self.suback_reason = getattr(properties, "ReasonString", "")
        super()._on_subscribe(client, userdata, mid, reason_codes, properties)

    def _on_disconnect(
        self, client: Any, userdata: Any, flags: Any, reason_code: Any, properties: Any = None
    ) -> None:
        self.closing_reason = getattr(properties, "ReasonString", "")
        if not self._connected.done():  # aiomqtt would wait for its time-out
            self._connected.set_exception(aiomqtt.MqttError(HUNG_UP))
        super()._on_disconnect(client, userdata, flags, reason_code, properties)
