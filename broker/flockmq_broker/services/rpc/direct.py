"""Wire format of direct calls: binary calls between neighbours that go straight over their link.

They take a fraction of the time that the mesh needs to store, acknowledge and deliver a message. A direct message is a
msgpack array of the fields below. This module does no I/O.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from flockmq_broker.base.multipart import BodyInvalid
from flockmq_broker.mesh.wire.compression import DecompressionError, compress, decompress
from flockmq_broker.topics.topic_names import Id  # noqa: TC001 - msgspec reads the annotations


class DirectMessage(msgspec.Struct, array_like=True, frozen=True):
    """A request or an answer."""

    service: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9-]{0,32}\Z")]
    """The service that is called; empty in an answer."""
    call: Id
    """The id that the caller gave the call."""
    body: bytes
    compressed: bool = False
    """Whether the body is compressed, in the same way as bundles."""


_decoder = msgspec.msgpack.Decoder(DirectMessage)
_encoder = msgspec.msgpack.Encoder()


def encode_message(service: str, call: str, body: bytes) -> bytes:
    """Encode a message, with its body compressed if that helps."""
    compressed = compress(body)
    if compressed is None:
        return _encoder.encode(DirectMessage(service, call, body))
    return _encoder.encode(DirectMessage(service, call, compressed, compressed=True))


def decode_message(data: bytes) -> DirectMessage:
    """Decode a message.

    Raises:
        BodyInvalid: The message is corrupt, or its service name or call id is invalid.
    """
    try:
        message = _decoder.decode(data)
        if message.compressed:
            return DirectMessage(message.service, message.call, decompress(message.body))
    except (ValueError, RecursionError, DecompressionError) as error:
        raise BodyInvalid(f"a direct message that cannot be read: {error}") from None
    return message
