"""VALUES records: the latest values that a device has published in one turn, as a datagram carries them.

Layout: `u64 sent_ns, u32 incarnation, u8 is_compressed`, and messages as in the body of a bundle. There is no origin,
number or tag, since the channel's keys prove the sender, and its numbers prevent replays.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import (
    BUNDLE_MESSAGES_MAX,
    CLOCK_MAX,
    COMPRESS_BYTES_MIN,
    LIFETIME_MS_MAX,
)
from flockmq_broker.mesh.wire.compression import compress, decompress
from flockmq_broker.mesh.wire.frame import VALUES, InvalidFrameError, encode_record
from flockmq_broker.mesh.wire.message import (
    FLAG_RETAINED,
    QOS_SHIFT,
    Message,
    decode_messages,
    encode_messages,
)

DICTIONARY: Final = (
    b'"state":"hidden","age_ms":0,"obstacle":"camera-track-1","detected_at":[0.0,0.0],"expected_at":[0.0,0.0]},'
    b'"covers":{"outline":[[0.0,0.0]],"is_nominal":true},"kinds":["person"]}'
    b'flock/v1/swarm/tracks/r1/pose-of-this-device{"frame":"map","ttl_ms":2000,"period_ms":220,"tracks":[{"object":"0-'
    b'","kind":"rover","position":[0.0,0.0],"velocity":[0.0,0.0],"variance":[0.02,0.0,0.02,0.25]}],"delay_ms":0.0,'
    b'"pose":[0.0,0.0,0.0],"claim":{"object":"","turn":0,"distance_m":0.0},"fields":{"speed_mps":0.0}}'
)
"""The LZ4 dictionary: the topic and the fields of track reports. It halves a pose, and is part of the protocol."""
_HEAD: Final = struct.Struct(">QI?")
_IS_DURABLE: Final = FLAG_RETAINED | 3 << QOS_SHIFT


class LatestValues(NamedTuple):
    """Expiring messages at QoS 0 that one origin has published together."""

    incarnation: int
    messages: list[Message]
    published_ns: int
    """When the first was published, or earlier, on the monotonic clock of the device that has them."""


class EncodedValues:
    """Messages that are encoded once for all their receivers."""

    def __init__(self, incarnation: int, messages: list[Message]) -> None:
        body = encode_messages(messages)
        compressed = compress(body, DICTIONARY) if len(body) >= COMPRESS_BYTES_MIN else None
        self._incarnation, self._is_compressed = incarnation, compressed is not None
        self._body = compressed or body

    def record(self, sent_ns: int) -> bytes:
        """Return the record for a receiver whose clock showed at least `sent_ns` when they were published."""
        head = _HEAD.pack(sent_ns, self._incarnation, self._is_compressed)
        return encode_record(VALUES, head + self._body)


def decode_values(data: bytes) -> LatestValues:
    """Decode the body of a VALUES record. The caller must check the topics.

    Raises:
        InvalidFrameError: It is damaged, beyond a limit, or has a message that is no latest value.
    """
    try:
        sent_ns, incarnation, is_compressed = _HEAD.unpack_from(data)
        body = data[_HEAD.size :]
        messages = decode_messages(decompress(body, DICTIONARY) if is_compressed else body)
    except (struct.error, ValueError, RecursionError) as error:
        raise InvalidFrameError(f"latest values do not decode: {error}") from None
    if not incarnation or len(messages) > BUNDLE_MESSAGES_MAX:
        raise InvalidFrameError("latest values without an incarnation, or too many of them")
    for message in messages:
        if not is_latest_value(message) or message.clock >= CLOCK_MAX:
            raise InvalidFrameError("a message that is no latest value, or has an invalid stamp")
    return LatestValues(incarnation, messages, sent_ns)


def is_latest_value(message: Message) -> bool:
    """Return whether a message expires, and is neither retained nor reliable."""
    return 0 < message.lifetime_ms <= LIFETIME_MS_MAX and not message.flags & _IS_DURABLE
