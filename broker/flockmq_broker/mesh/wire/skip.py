"""Skips: one record in the place of consecutive bundles that nobody needs any more.

A reliable stream has no gaps, so an expired or superseded bundle must still fill its position. A skip fills any number
of them. It has the header of its last bundle, whose integrity tag proves that the origin has come so far. The receiver
has to trust the sender that the bundles are obsolete.

A skip stays within one incarnation, and never covers its first bundle, which links it to the incarnation before.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import BUNDLE_MESSAGES_MAX
from flockmq_broker.mesh.wire.bundle import (
    RELIABLE,
    Header,
    InvalidBundleError,
    Position,
    Stream,
    decode_header,
)
from flockmq_broker.mesh.wire.frame import SKIP, InvalidFrameError, encode_record

UNCOUNTED: Final = -1
"""The value of `Skip.messages` if the number is unknown."""
_FIELDS: Final = struct.Struct(">Qq")
_MESSAGES_MAX: Final = 1 << 48
"""The limit of a skip's message count: more than a stream publishes in centuries, yet their sums fit a record."""


class Skip(NamedTuple):
    """Consecutive obsolete bundles of one stream."""

    head: bytes
    """The encoded header of the last bundle."""
    bundles: int
    messages: int
    """How many published messages the skipped bundles contained (`counting.py`), or UNCOUNTED."""


def encode_skip(skip: Skip) -> bytes:
    """Encode a SKIP record."""
    messages = skip.messages if skip.messages < _MESSAGES_MAX else UNCOUNTED
    return encode_record(SKIP, _FIELDS.pack(skip.bundles, messages) + skip.head)


def decode_skip(data: bytes) -> tuple[Header, Skip]:
    """Decode a SKIP record.

    Raises:
        InvalidFrameError: The record does not hold a valid skip.
    """
    if len(data) < _FIELDS.size:
        raise InvalidFrameError("skip record truncated")
    bundles, messages = _FIELDS.unpack_from(data)
    skip = Skip(data[_FIELDS.size :], bundles, messages)
    try:
        return check_skip(skip), skip
    except InvalidBundleError as error:
        raise InvalidFrameError(str(error)) from None


def check_skip(skip: Skip) -> Header:
    """Validate a skip record, and return the header of the last bundle that it covers.

    Raises:
        InvalidBundleError: The header is invalid, or the numbers contradict it.
    """
    header = decode_header(skip.head)
    if header.to or not header.lane & RELIABLE or not 0 < skip.bundles < header.sequence:
        raise InvalidBundleError("a skip record has an invalid stream or number of bundles")
    if not UNCOUNTED <= skip.messages <= min(skip.bundles * BUNDLE_MESSAGES_MAX, _MESSAGES_MAX):
        raise InvalidBundleError("a skip with an impossible number of messages")
    return header


class SkippedBundles:
    """The set of obsolete bundles that a list of skip records replaces."""

    def __init__(self, skips: list[Skip]) -> None:
        self._by_stream: dict[Stream, list[tuple[Position, int]]] = {}
        """By stream: the last position and the number of bundles of each skip record, sorted by position."""
        for skip in skips:
            header = decode_header(skip.head)
            self._by_stream.setdefault(header.stream, []).append((header.position, skip.bundles))
        for spans in self._by_stream.values():
            spans.sort()

    def covers(self, head: bytes) -> bool:
        """Return whether a skip covers the bundle with this encoded header."""
        try:
            header = decode_header(head)
        except InvalidBundleError:
            return False  # the next boot counts it
        spans = self._by_stream.get(header.stream, [])
        at = bisect_left(spans, (header.position, 0))
        if at == len(spans):
            return False
        (incarnation, last), bundles = spans[at]
        return header.position > (incarnation, last - bundles)
