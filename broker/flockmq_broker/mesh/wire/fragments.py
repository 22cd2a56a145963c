"""Splits records that are larger than a frame into fragments, and reassembles them.

Each fragment carries the record's number, its index and the number of fragments. Fragments may arrive twice or out of
order, since a broker between two devices can do that to frames. If a fragment is missing, the record is dropped when
the next one starts, and repair fetches it again.

A neighbour sends the fragments of one record after the other, so at most one record is buffered.
"""

from __future__ import annotations

import struct
from typing import Final

from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mesh.wire.frame import (
    BUNDLE,
    PART,
    RECORD_BYTES,
    RESENT,
    TIMED,
    InvalidFrameError,
    decode_record,
    encode_record,
)

FRAGMENT_BYTES: Final = 48 * 1024
"""Payload of one PART. Leaves space in a frame, so that a fragment does not need a frame of its own."""
FRAGMENTS_MAX: Final = (2 * MESSAGE_BYTES_MAX) // FRAGMENT_BYTES + 1
_HALF: Final = 1 << 31
_MASK: Final = (1 << 32) - 1
_HEAD: Final = struct.Struct(">IHH")
_HOPS_AT: Final = RECORD_BYTES + 4
FRAGMENT_HEAD_BYTES: Final = RECORD_BYTES + _HEAD.size


def split_record(
    record_bytes: bytes, number: int, fragment_bytes: int = FRAGMENT_BYTES
) -> list[bytes]:
    """Split a record into PART records. `number` counts the split records of a link, in 32 bits."""
    chunks = [
        record_bytes[at : at + fragment_bytes] for at in range(0, len(record_bytes), fragment_bytes)
    ]
    return [
        encode_record(PART, _HEAD.pack(number & _MASK, index, len(chunks)) + chunk)
        for index, chunk in enumerate(chunks)
    ]


class FragmentAssembler:
    """Reassembles the fragments that one neighbour sends."""

    __slots__ = ("_chunks", "_number", "_whole")

    def __init__(self) -> None:
        self._number: int | None = None
        self._chunks: dict[int, bytes] = {}
        self._whole = False
        """Whether all fragments of the current record have arrived."""

    def is_resent(self) -> bool:
        """Return whether the incomplete record is a bundle that was resent on request."""
        first = self._chunks.get(0, b"")
        return len(first) > _HOPS_AT and first[0] in (BUNDLE, TIMED) and first[_HOPS_AT] == RESENT

    def add(self, data: bytes) -> tuple[int, bytes] | None:
        """Add a fragment. Returns the (kind, body) of the record that it completes, or None.

        Raises:
            InvalidFrameError: The fragment or the record is malformed.
        """
        if len(data) <= _HEAD.size or len(data) > FRAGMENT_BYTES + _HEAD.size:
            raise InvalidFrameError("a part has an invalid size")
        number, index, total = _HEAD.unpack_from(data)
        if not 0 < total <= FRAGMENTS_MAX or index >= total:
            raise InvalidFrameError("part with an invalid index or total")
        if self._number is None or 0 < (number - self._number) & _MASK < _HALF:
            self._number, self._chunks, self._whole = number, {}, False
        if number != self._number or self._whole:
            return None
        self._chunks[index] = data[_HEAD.size :]
        if len(self._chunks) < total:
            return None
        whole = b"".join(self._chunks[at] for at in sorted(self._chunks))
        self._chunks, self._whole = {}, True
        kind, body = decode_record(whole)
        if kind == PART:
            raise InvalidFrameError("nested parts")
        return kind, body
