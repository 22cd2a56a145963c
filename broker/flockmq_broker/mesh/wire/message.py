"""A published message, as encoded in the body of a bundle (`bundle.py`). msgspec reads these classes."""

from __future__ import annotations

from typing import Annotated, Final, cast

import msgspec

from flockmq_broker.mesh.limits import (
    MESSAGE_BYTES_MAX,
    PROPERTIES_BYTES_MAX,
    TOPIC_CHARACTERS_MAX,
)

FLAG_RETAINED: Final = 0x01
QOS_SHIFT: Final = 1
VIA_SHIFT: Final = 3
INTEGER_MAX: Final = 1 << 63
"""Sequences and ranks stay below this, so they fit into a signed 64-bit integer."""


class Message(msgspec.Struct, array_like=True, gc=False, frozen=True):
    """A published message, as encoded in a bundle."""

    # msgspec checks these ranges while it decodes, which costs no Python code per message.
    clock: Annotated[int, msgspec.Meta(gt=0)]
    """Hybrid logical clock at the publish."""
    flags: Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
    """Bit 0: retained. Bits 1 and 2: QoS. From bit 3 on: the mark of the bridge it came through, 0 for none."""
    lifetime_ms: Annotated[int, msgspec.Meta(ge=0)]
    """Time after the publish in which it may be delivered; 0: no limit."""
    rank: Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX - 1)]
    """Compared before the clock when retained values are ordered; 0 unless the topic contract names a rank."""
    topic: Annotated[str, msgspec.Meta(min_length=1, max_length=TOPIC_CHARACTERS_MAX)]
    payload: Annotated[bytes, msgspec.Meta(max_length=MESSAGE_BYTES_MAX)]

    @property
    def retained(self) -> bool:
        """Whether the message becomes the topic's retained value."""
        return bool(self.flags & FLAG_RETAINED)

    @property
    def qos(self) -> int:
        """Return the QoS of the publish, 0 to 2."""
        return (self.flags >> QOS_SHIFT) & 3

    @property
    def properties(self) -> bytes:
        """Return the MQTT 5 properties for subscribers, encoded as in a PUBLISH; empty if there are none."""
        return b""


class MessageWithProperties(Message, array_like=True, gc=False, frozen=True):
    """A message with MQTT 5 properties, in an extra field."""

    properties: Annotated[bytes, msgspec.Meta(max_length=PROPERTIES_BYTES_MAX)] = b""


encode_messages: Final = msgspec.msgpack.Encoder().encode
decode_messages: Final = cast(
    "msgspec.msgpack.Decoder[list[Message]]", msgspec.msgpack.Decoder(list[MessageWithProperties])
).decode
