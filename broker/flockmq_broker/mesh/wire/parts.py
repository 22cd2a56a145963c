"""Splits records that are larger than a frame into parts, and reassembles them.

Each part carries the record's number, its index and the number of parts. Parts may arrive twice or out of order, since
a broker between two devices can do that to frames. If a part is missing, the record is dropped when the next one
starts, and repair fetches it again.

A neighbour sends the parts of one record after the other, so the parts of at most one record are buffered.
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

PART_BYTES: Final = 48 * 1024
"""Payload of one PART. Leaves space in a frame, so that a part does not need a frame of its own."""
PARTS_MAX: Final = (2 * MESSAGE_BYTES_MAX) // PART_BYTES + 1
_HALF: Final = 1 << 31
_MASK: Final = (1 << 32) - 1
_PART: Final = struct.Struct(">IHH")
_HOPS_AT: Final = RECORD_BYTES + 4
PART_HEAD_BYTES: Final = RECORD_BYTES + _PART.size


def split_record(record_bytes: bytes, number: int, part_bytes: int = PART_BYTES) -> list[bytes]:
    """Split a record into PART records. `number` counts the split records of a link, in 32 bits."""
    chunks = [record_bytes[at : at + part_bytes] for at in range(0, len(record_bytes), part_bytes)]
    return [
        encode_record(PART, _PART.pack(number & _MASK, index, len(chunks)) + chunk)
        for index, chunk in enumerate(chunks)
    ]


class PartAssembler:
    """Reassembles the parts that one neighbour sends."""

    __slots__ = ("_chunks", "_number", "_whole")

    def __init__(self) -> None:
        self._number: int | None = None
        self._chunks: dict[int, bytes] = {}
        self._whole = False
        """Whether all parts of the current record have arrived."""

    def is_resent(self) -> bool:
        """Return whether the incomplete record is a bundle that was resent on request."""
        first = self._chunks.get(0, b"")
        return len(first) > _HOPS_AT and first[0] in (BUNDLE, TIMED) and first[_HOPS_AT] == RESENT

    def add(self, data: bytes) -> tuple[int, bytes] | None:
        """Add a part. Returns the (kind, body) of the record that it completes, or None.

        Raises:
            InvalidFrameError: The part or the record is malformed.
        """
        if len(data) <= _PART.size or len(data) > PART_BYTES + _PART.size:
            raise InvalidFrameError("a part has an invalid size")
        number, index, total = _PART.unpack_from(data)
        if not 0 < total <= PARTS_MAX or index >= total:
            raise InvalidFrameError("part with an invalid index or total")
        if self._number is None or 0 < (number - self._number) & _MASK < _HALF:
            self._number, self._chunks, self._whole = number, {}, False
        if number != self._number or self._whole:
            return None
        self._chunks[index] = data[_PART.size :]
        if len(self._chunks) < total:
            return None
        whole = b"".join(self._chunks[place] for place in sorted(self._chunks))
        self._chunks, self._whole = {}, True
        kind, body = decode_record(whole)
        if kind == PART:
            raise InvalidFrameError("nested parts")
        return kind, body
