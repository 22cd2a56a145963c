"""Fragmentation and reassembly of binary requests and answers. This module does no I/O.

Each message carries one part:

    1 byte    version, 1; JSON never begins with this byte
    2 bytes   index of the part, big-endian
    2 bytes   number of parts, big-endian
    the rest  the part

Parts arrive in any order, each once. The parts of a body that stays incomplete are dropped after a timeout.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from struct import Struct
from typing import Final

PART_BYTES: Final = 64 * 1024
"""Size of one part: 5 ms on a link of 100 Mbit/s, after which an urgent message can overtake."""
BODY_BYTES_MAX: Final = 17 * 1024 * 1024
"""The largest tensor of a model as float32, 16 MiB, with a description."""
PARTS_MAX: Final = -(-BODY_BYTES_MAX // PART_BYTES)
JOINING_BYTES_MAX: Final = 2 * BODY_BYTES_MAX
"""Maximum total size of incomplete bodies. The oldest body of the sender with the most bytes is evicted first."""
JOINING_S_MAX: Final = 30.0
"""How long to wait for the next part: three times the usual deadline of a call."""

VERSION: Final = 1
HEAD: Final = Struct(">BHH")
BODY_OBJECTS_BYTES: Final = 1_000
"""Memory overhead charged for an incomplete body, plus 8 bytes per part, so that empty parts are bounded too."""


class BodyInvalid(ValueError):
    """A body is too large to send, or a message is not a valid part of a body."""


def is_binary(payload: bytes) -> bool:
    """Return whether a message is a part of a binary body rather than JSON."""
    return payload[:1] == b"\x01"


def is_first(part: bytes) -> bool:
    """Return whether a part is the first of its body."""
    return part[1:3] == b"\0\0"


def divide(body: bytes) -> list[bytes]:
    """Split a body into messages.

    Raises:
        BodyInvalid: The body is too large.
    """
    if len(body) > BODY_BYTES_MAX:
        raise BodyInvalid(
            f"the body has {len(body)} bytes; a request or answer may have at most {BODY_BYTES_MAX}"
        )
    count = max(1, -(-len(body) // PART_BYTES))
    return [
        HEAD.pack(VERSION, index, count) + body[index * PART_BYTES : (index + 1) * PART_BYTES]
        for index in range(count)
    ]


class _Body:
    """An incomplete body."""

    def __init__(self, count: int) -> None:
        self.parts: list[bytes | None] = [None] * count
        self.missing = count
        self.size_bytes = BODY_OBJECTS_BYTES + 8 * count
        self.changed_s = 0.0


class BodyAssembler:
    """Reassembles bodies from their parts. A body is identified by its sender and the topic of its parts."""

    def __init__(self) -> None:
        self._bodies: OrderedDict[tuple[str, str], _Body] = OrderedDict()
        """Incomplete bodies, the least recently extended first."""
        self._size_bytes = 0
        self._bytes_by_sender: Counter[str] = Counter()
        """The size of the incomplete bodies, by sender."""

    def add(self, sender: str, topic: str, payload: bytes, now_s: float) -> bytes | None:
        """Add a part. Return the body if it is complete.

        Raises:
            BodyInvalid: The message is not a valid part.
        """
        if len(payload) < HEAD.size:
            raise BodyInvalid(f"a part of {len(payload)} bytes")
        version, index, count = HEAD.unpack_from(payload)
        if version != VERSION or not index < count <= PARTS_MAX:
            raise BodyInvalid(f"part {index} of {count}, version {version}")
        data = payload[HEAD.size :]
        if count == 1:
            return data
        key = (sender, topic)
        body = self._bodies.get(key) or _Body(count)
        if len(body.parts) != count or len(data) > PART_BYTES or body.parts[index] is not None:
            raise BodyInvalid(f"part {index} of {count} contradicts the parts before it")
        if key in self._bodies:
            self._drop(key)
        body.parts[index] = data
        body.missing -= 1
        if not body.missing:
            return b"".join(part for part in body.parts if part is not None)
        body.size_bytes += len(data)
        body.changed_s = now_s
        self._bodies[key] = body
        self._size_bytes += body.size_bytes
        self._bytes_by_sender[sender] += body.size_bytes
        self.drop_old(now_s)
        while self._size_bytes > JOINING_BYTES_MAX:
            most = max(self._bytes_by_sender, key=self._bytes_by_sender.__getitem__)
            self._drop(next(key for key in self._bodies if key[0] == most))
        return None

    def drop_old(self, now_s: float) -> bool:
        """Drop incomplete bodies that have timed out. Return whether any incomplete bodies remain."""
        while self._bodies:
            key, oldest = next(iter(self._bodies.items()))
            if now_s - oldest.changed_s < JOINING_S_MAX:
                return True
            self._drop(key)
        return False

    def _drop(self, key: tuple[str, str]) -> None:
        size_bytes = self._bodies.pop(key).size_bytes
        self._size_bytes -= size_bytes
        self._bytes_by_sender[key[0]] -= size_bytes
        if not self._bytes_by_sender[key[0]]:
            del self._bytes_by_sender[key[0]]
