"""The JSON line format of a message, used by `flockmq sub --json` and in recordings."""

from __future__ import annotations

from base64 import b64encode
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec

from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_broker.api.mqtt import PROPERTIES_BYTES_MAX, string_field
from flockmq_broker.api.mqtt import properties as of_mqtt

if TYPE_CHECKING:
    import aiomqtt

Text = Annotated[str, msgspec.Meta(max_length=PROPERTIES_BYTES_MAX - 3)]
"""A string short enough for an MQTT 5 property."""


class MessageProperties(msgspec.Struct, omit_defaults=True):
    """The properties of MQTT 5 that belong to a message. `correlation_data` is base64 in JSON."""

    payload_format: Annotated[int, msgspec.Meta(ge=0, le=1)] | None = None
    expiry_s: Annotated[int, msgspec.Meta(ge=0, lt=2**32)] | None = None
    content_type: Text | None = None
    response_topic: Text | None = None
    correlation_data: bytes | None = None
    user: list[tuple[Text, Text]] = []


class MessageLine(msgspec.Struct, omit_defaults=True, dict=True):
    """A message with its time, in milliseconds since 1970."""

    at_ms: Annotated[int, msgspec.Meta(ge=0, le=AT_MS_MAX)]
    topic: str
    payload: str
    qos: Annotated[int, msgspec.Meta(ge=0, le=2)]
    retained: bool
    encoding: Literal["utf-8", "base64"] = "utf-8"
    """Encoding of `payload`. Base64 is used only for payloads that are not UTF-8 text."""
    properties: MessageProperties | None = None

    def content(self) -> bytes:
        """Return the payload as bytes. Raises `ValueError` if its base64 is invalid."""
        return self._decoded if self.encoding == "base64" else self.payload.encode()

    @cached_property
    def _decoded(self) -> bytes:
        """The bytes of a base64 payload. msgspec decodes it twice as fast as the standard library (measured)."""
        return msgspec.convert(self.payload, bytes)


_NAMES: Final = {
    "payload_format": (of_mqtt.PAYLOAD_FORMAT, "PayloadFormatIndicator"),
    "expiry_s": (of_mqtt.MESSAGE_EXPIRY, "MessageExpiryInterval"),
    "content_type": (of_mqtt.CONTENT_TYPE, "ContentType"),
    "response_topic": (of_mqtt.RESPONSE_TOPIC, "ResponseTopic"),
    "correlation_data": (of_mqtt.CORRELATION_DATA, "CorrelationData"),
    "user": (of_mqtt.USER_PROPERTY, "UserProperty"),
}
"""The MQTT identifier and paho's name for each field of `MessageProperties`."""


def encoded(properties: MessageProperties | None) -> bytes:
    """Encode a message's properties as the property block of a PUBLISH packet."""
    properties = properties or MessageProperties()
    pairs = [(number, getattr(properties, field)) for field, (number, _) in _NAMES.items()]
    single = [(number, value) for number, value in pairs[:-1] if value is not None]
    block, _ = of_mqtt.take_block(of_mqtt.encode_properties(single), 0)
    for name, value in properties.user:
        block += bytes((of_mqtt.USER_PROPERTY,)) + string_field(name) + string_field(value)
    return of_mqtt.with_length(block)


def line_of(message: aiomqtt.Message, at_ms: int) -> bytes:
    """Return a message as JSON, without a line end."""
    return msgspec.json.encode(message_line(message, at_ms))


def message_line(message: aiomqtt.Message, at_ms: int) -> MessageLine:
    """Return a message with a time."""
    payload = bytes(message.payload)
    encoding: Literal["utf-8", "base64"] = "utf-8"
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        text, encoding = b64encode(payload).decode(), "base64"
    properties = {
        field: getattr(message.properties, name)
        for field, (_, name) in _NAMES.items()
        if hasattr(message.properties, name)
    }
    return MessageLine(
        at_ms,
        str(message.topic),
        text,
        message.qos,
        message.retain,
        encoding,
        MessageProperties(**properties) if properties else None,
    )
