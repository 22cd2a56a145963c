"""A message as one line of JSON: what `flockmq sub --json` prints, and what a recording consists of."""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec

from flockmq.agent.limits import AT_MS_MAX
from flockmq.broker.mqtt import properties as of_mqtt
from flockmq.broker.mqtt.limits import PROPERTIES_BYTES_MAX
from flockmq.broker.mqtt.packets import string_field

if TYPE_CHECKING:
    from flockmq.agent.cli.device_client import Message

__all__ = ["MessageLine", "MessageProperties", "decoded", "encoded", "line_of"]

Text = Annotated[str, msgspec.Meta(max_length=PROPERTIES_BYTES_MAX - 3)]
"""A text that fits in a property."""


class MessageProperties(msgspec.Struct, omit_defaults=True):
    """The properties of MQTT 5 that belong to a message. `correlation_data` is base64 in JSON."""

    payload_format: Annotated[int, msgspec.Meta(ge=0, le=1)] | None = None
    expiry_s: Annotated[int, msgspec.Meta(ge=0, lt=2**32)] | None = None
    content_type: Text | None = None
    response_topic: Text | None = None
    correlation_data: bytes | None = None
    user: list[tuple[Text, Text]] = []


class MessageLine(msgspec.Struct, omit_defaults=True):
    """A message with the time when it was received."""

    at_ms: Annotated[int, msgspec.Meta(ge=0, le=AT_MS_MAX)]
    topic: str
    payload: str
    qos: Annotated[int, msgspec.Meta(ge=0, le=2)]
    retained: bool
    encoding: Literal["utf-8", "base64"] = "utf-8"
    """Of the payload. Only those that are not UTF-8 text are base64."""
    properties: MessageProperties | None = None

    def content(self) -> bytes:
        """Return the payload. Raises `ValueError` if it is not the base64 that it claims to be."""
        if self.encoding == "base64":
            return b64decode(self.payload, validate=True)
        return self.payload.encode()


_FIELDS: Final = {
    of_mqtt.PAYLOAD_FORMAT: "payload_format",
    of_mqtt.MESSAGE_EXPIRY: "expiry_s",
    of_mqtt.CONTENT_TYPE: "content_type",
    of_mqtt.RESPONSE_TOPIC: "response_topic",
    of_mqtt.CORRELATION_DATA: "correlation_data",
}
"""By identifier in MQTT: the field of `MessageProperties`."""


def encoded(properties: MessageProperties | None) -> bytes:
    """Return the properties of a message, if any, as they follow its topic in a packet."""
    properties = properties or MessageProperties()
    given = [(number, getattr(properties, field)) for number, field in _FIELDS.items()]
    single = [(number, value) for number, value in given if value is not None]
    block, _ = of_mqtt.take_block(of_mqtt.encode_properties(single), 0)
    for name, value in properties.user:
        block += bytes((of_mqtt.USER_PROPERTY,)) + string_field(name) + string_field(value)
    return of_mqtt.with_length(block)


def decoded(block: bytes) -> MessageProperties | None:
    """Return the properties of a received message; None if it has none."""
    found: dict[str, Any] = {}
    for each in of_mqtt.split_properties(block):
        if each[0] == of_mqtt.USER_PROPERTY:
            end = 3 + int.from_bytes(each[1:3], "big")
            found.setdefault("user", []).append((each[3:end].decode(), each[end + 2 :].decode()))
        elif each[0] in _FIELDS:
            found[_FIELDS[each[0]]] = of_mqtt.parse_properties(each, _FIELDS)[each[0]]
    return MessageProperties(**found) if found else None


def line_of(message: Message, at_ms: int) -> bytes:
    """Return a message as JSON, without a line end."""
    payload = message.payload
    encoding: Literal["utf-8", "base64"] = "utf-8"
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        text, encoding = b64encode(payload).decode(), "base64"
    return msgspec.json.encode(
        MessageLine(
            at_ms,
            message.topic,
            text,
            message.qos,
            message.retained,
            encoding,
            decoded(message.properties),
        )
    )
