"""Reads the history of a link's deflate stream from its frames, as the specification describes them."""

import re
import zlib

from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import decode_body
from flockmq_broker.mesh.wire.packing import unpack

OBSTACLE = "flock/v1/town/obstacle/a/rock"
ROCK = b'{"kind":"rock","state":"present","x_m":29.8,"y_m":11.2,"frame":"map","ttl_ms":60000}'


def topic_of(row):
    """Return a topic of a class of the contract."""
    return re.sub(r"\{\w+\}|#", "a", row.pattern)


def topics_in_history(frames):
    """Return the topic of each message in the history of one direction. Fail if it has anything but packed bundles."""
    stream, history, topics = zlib.decompressobj(-14), b"", []
    for data in frames:
        rest = data[5:] if data[0] == 2 else b""
        while rest:
            is_deflated, length = divmod(int.from_bytes(rest[:2]), 0x8000)
            if is_deflated:
                history += stream.decompress(rest[2 : 2 + length] + b"\0\0\xff\xff")
            rest = rest[2 + length :]
    for kind, timed in frame.decode_frame(frame.encode_frame([history])):
        assert kind == frame.TIMED
        header, _, body, *_ = frame.decode_bundle(unpack(frame.decode_timed(timed)[1])[1])
        topics += [message.topic for message in decode_body(header, body)]
    return topics
