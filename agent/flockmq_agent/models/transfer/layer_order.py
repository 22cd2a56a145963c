"""Sorts a layer's differences so that they compress well: from weights that hardly moved to those that moved far.

Training moves whole rows of a layer's weights much or little, and whole columns too: an output that was often wrong, an
input that was often strong. A Huffman code adapts to one distribution at a time. So each row and column gets a level,
the logarithm of its average movement. The sum of both predicts how far a weight moved, and weights are sorted by it.
Deflate starts a new code every 16,384 symbols, so each code covers similar weights.

Measured with layers that SGD moved by one quantisation step: a delta has 2.9 % instead of 4.5 % of the file for a
convolution with 29 % of its weights changed, and 8.8 % instead of 11.2 % for a dense layer with 61 %. LZMA took 3 to 45
% more. Random changes have no such order; their deltas are within 2 % of the entropy.

The length of a row is found by autocorrelation: it is the distance at which differences resemble each other more than
at the distances around it. A wrong guess only costs time, since the shortest delta is used. Source: autocorrelation by
the Wiener-Khinchin theorem.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from flockmq_agent.models.limits import DELTA_SORTED_BYTES_MAX

Positions: TypeAlias = NDArray[np.int64]
Bytes: TypeAlias = NDArray[np.uint8]

_SAMPLE: Final = 1 << 20
"""Number of weights used to find the stride. Rows up to a quarter of it are found."""
_STRIDE_MIN: Final = 8
_FAR: Final = 4
"""Larger movements are clipped to this many steps, or a few outliers would dominate the autocorrelation."""
_CHANCE: Final = 8.0
"""Minimum significance, in standard deviations. For random weights, the autocorrelation deviates by 1/sqrt(n), and
never by this many times that."""
_FRACTIONS: Final = (1.0, 0.8, 0.4)
"""For each of these fractions of the largest autocorrelation, the shortest distance that reaches it is tried as the
stride. A row may have periods of its own, like the positions of a kernel, and multiples of the stride correlate too."""
_LEVELS: Final = 127
"""Highest level (logarithmic mean change) of a row or column, chosen so that the sum of two fits a byte."""
_OCTAVE: Final = 4
"""Resolution of the logarithmic scale of weight changes: levels per doubling of a row's or column's mean change."""


class LayerOrder(NamedTuple):
    """A layer and the order of its bytes."""

    begin: int
    length: int
    stride: int
    """Length of a row."""
    levels: bytes
    """The logarithmic mean change of the weights: a byte per row (the last may be short), then one per column."""

    def order(self) -> Positions:
        """Return the original position of each byte in the sorted layer."""
        rows = -(-self.length // self.stride)
        levels = np.frombuffer(self.levels, np.uint8)
        likely = (levels[:rows, None] + levels[None, rows:]).ravel()[: self.length]
        return np.argsort(likely, kind="stable")


def is_sortable(length: int, stride: int) -> bool:
    """Return whether a layer can be sorted with this stride."""
    return 0 < stride <= length <= DELTA_SORTED_BYTES_MAX


def level_count(length: int, stride: int) -> int:
    """Return the number of levels: one for each row and each column."""
    return -(-length // stride) + stride


def compute_levels(layer: Bytes, stride: int) -> bytes:
    """Return the mean weight change of each row and then each column of a layer, on a logarithmic scale."""
    rows = -(-len(layer) // stride)
    moved = np.zeros(rows * stride, np.float32)
    moved[: len(layer)] = np.abs(layer.view(np.int8).astype(np.float32))
    table = moved.reshape(rows, stride)
    return b"".join(_levels(table.mean(axis=axis)).tobytes() for axis in (1, 0))


def likely_strides(layer: Bytes) -> list[int]:
    """Guess the row length of a layer. Return candidates; empty if it seems to have no rows."""
    if not is_sortable(len(layer), _STRIDE_MIN):
        return []
    middle = max(0, (len(layer) - _SAMPLE) // 2)
    sample = _moved(layer[middle : middle + _SAMPLE])
    sample -= sample.mean()
    count = len(sample)
    spectrum = np.fft.rfft(sample, 2 * count)
    far = count // 4
    products = np.fft.irfft(np.abs(spectrum) ** 2)[:far]
    if far <= _STRIDE_MIN or products[0] <= 0:
        return []
    alike = products / products[0] * count / (count - np.arange(far))
    resemblance = np.zeros(far)
    resemblance[1:-1] = alike[1:-1] - (alike[:-2] + alike[2:]) / 2
    resemblance[:_STRIDE_MIN] = 0
    most = float(resemblance.max())
    if most * count**0.5 < _CHANCE:
        return []
    return sorted({int(np.argmax(resemblance >= fraction * most)) for fraction in _FRACTIONS})


def _moved(layer: Bytes) -> NDArray[np.float32]:
    """Return how far each weight moved, in steps."""
    return np.minimum(np.abs(layer.view(np.int8).astype(np.float32)), _FAR)


def _levels(means: NDArray[np.float32]) -> Bytes:
    """Convert mean weight changes to logarithmic levels of one byte; 0 where nothing changed."""
    levels = np.zeros(len(means), np.uint8)
    moved = means > 0
    octaves = np.round(_OCTAVE * np.log2(means[moved]))
    levels[moved] = np.clip(octaves - octaves.max(initial=0) + _LEVELS, 1, _LEVELS)
    return levels
