"""Packs the minimum, mean and maximum of many values into bytes.

A block has columns: keys of two bytes, then all minima, means and maxima as float64, compressed with zlib. Columns
compress better than rows, since neighbours are alike. In a minute the keys are values, in an hour of one value they
are minutes.
"""

from __future__ import annotations

import sys
import zlib
from array import array
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping, Sequence

__all__ = ["Summary", "merged", "pack", "unpack"]

_ROW_BYTES: Final = 2 + 3 * 8
_LEVEL: Final = 6
"""zlib's usual one: 30 us for an hour of a value."""


class Summary(NamedTuple):
    """A value during some time."""

    low: float
    mean: float
    high: float


def merged(summaries: Sequence[Summary]) -> Summary:
    """Return one summary for several, which count equally."""
    if len(summaries) == 1:
        return summaries[0]
    lows, means, highs = zip(*summaries, strict=True)
    return Summary(min(lows), sum(means) / len(means), max(highs))


def pack(rows: Mapping[int, Summary]) -> bytes:
    """Return summaries as bytes, by keys below 65,536."""
    columns = [
        array("H", rows),
        *(array("d", column) for column in zip(*rows.values(), strict=True)),
    ]
    if sys.byteorder == "big":
        for column in columns:
            column.byteswap()
    return zlib.compress(b"".join(column.tobytes() for column in columns), _LEVEL)


def unpack(block: bytes, wanted: Container[int] | None = None) -> Iterator[tuple[int, Summary]]:
    """Yield what `pack` got, or only some of the keys.

    Raises:
        ValueError: It is damaged.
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
        if wanted is None or key in wanted:
            yield key, Summary(values[at], values[at + number], values[at + 2 * number])
