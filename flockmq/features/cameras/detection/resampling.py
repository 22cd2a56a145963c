"""Resizes images exactly as Pillow's bilinear filter does, to the bit. This module does no I/O.

Models are sensitive to the filter: with other filters, boxes of small objects move by several percent. Since release
13, Pillow resizes the height of some images first, which changes pixels by one level at most.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

import numpy as np

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq.features.cameras.detection.letterbox import Picture

    Taps = tuple[npt.NDArray[np.intp], npt.NDArray[np.int32]]

WEIGHT_BITS: Final = 22
"""Weights are integers that sum to 2 to this power, so 32 bits hold any sum of weighted pixels."""
ROUNDING: Final = 1 << (WEIGHT_BITS - 1)
ROWS_AT_ONCE: Final = 64
"""Rows per block: few enough to stay in the CPU cache until they are done."""


def with_rows(picture: Picture, rows: int) -> Picture:
    """Resize an image to another number of rows.

    To change the width, transpose the image before and afterwards. Change the width first, since each pass rounds to
    integer pixel values.
    """
    if len(picture) == rows:
        return picture
    sources, weights = _taps(len(picture), rows)
    before = picture.reshape(len(picture), -1)
    after = np.empty((rows, before.shape[1]), np.uint8)
    for start in range(0, rows, ROWS_AT_ONCE):
        part = slice(start, start + ROWS_AT_ONCE)
        total = np.full(after[part].shape, ROUNDING, np.int32)
        for source, weight in zip(sources[:, part], weights[:, part], strict=True):
            total += before[source] * weight[:, None]
        after[part] = total >> WEIGHT_BITS
    return after.reshape(rows, *picture.shape[1:])


@lru_cache(maxsize=32)
def _taps(before: int, after: int) -> Taps:
    """Return the source rows of each new row, and their weights; both have the shape (taps, after).

    The filter is a triangle: weights fall from the centre of the new row to zero at the next new row, or at the next
    source row when enlarging.
    """
    scale = before / after
    reach = max(1.0, scale)
    middles = (np.arange(after) + 0.5) * scale
    first = np.maximum(0, (middles - reach + 0.5).astype(np.intp))
    end = np.minimum(before, (middles + reach + 0.5).astype(np.intp))
    sources = first + np.arange((end - first).max())[:, None]
    fractions = np.maximum(0, 1 - np.abs((sources - middles + 0.5) * (1 / reach)))
    fractions[sources >= end] = 0
    fractions /= fractions.sum(axis=0)
    weights = (fractions * (1 << WEIGHT_BITS) + 0.5).astype(np.int32)
    return np.minimum(sources, before - 1), weights
