"""Columnar compression of history blocks, which hold the minimum, mean and maximum of many values.

A block has four columns, compressed with zlib: two-byte keys, then all minima, means and maxima as float64. Columns
compress better than rows, because adjacent numbers are similar. In the block of a minute the keys identify values; in
the block of one value's hour they are minutes.
"""

from __future__ import annotations

import sys
import zlib
from array import array
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping, Sequence

_ROW_BYTES: Final = 2 + 3 * 8
_LEVEL: Final = 6
"""zlib's default level, which takes 30 us for an hour of one value."""


class ValueSummary(NamedTuple):
    """The minimum, mean and maximum of a value over an interval."""

    low: float
    mean: float
    high: float


def merged(summaries: Sequence[ValueSummary]) -> ValueSummary:
    """Merge several summaries into one, with equal weights."""
    if len(summaries) == 1:
        return summaries[0]
    lows, means, highs = zip(*summaries, strict=True)
    return ValueSummary(min(lows), sum(means) / len(means), max(highs))


def pack(rows: Mapping[int, ValueSummary]) -> bytes:
    """Encode summaries as a block. Keys must be below 65,536."""
    columns = [
        array("H", rows),
        *(array("d", column) for column in zip(*rows.values(), strict=True)),
    ]
    if sys.byteorder == "big":
        for column in columns:
            column.byteswap()
    return zlib.compress(b"".join(column.tobytes() for column in columns), _LEVEL)


def unpack(block: bytes, slots: Container[int] | None = None) -> Iterator[tuple[int, ValueSummary]]:
    """Yield the (key, summary) pairs of a block, optionally only those with `slots` keys.

    Raises:
        ValueError: The block is corrupt.
    """
    try:
        content = zlib.decompress(block)
    except zlib.error as error:
        raise ValueError(f"a block cannot be read: {error}") from None
    number, rest = divmod(len(content), _ROW_BYTES)
    if rest:
        raise ValueError("the length of a block is wrong")
    keys = array("H", content[: 2 * number])
    values = array("d", content[2 * number :])
    if sys.byteorder == "big":
        keys.byteswap()
        values.byteswap()
    for at, key in enumerate(keys):
        if slots is None or key in slots:
            yield key, ValueSummary(values[at], values[at + number], values[at + 2 * number])
