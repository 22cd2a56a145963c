"""Tells whether a picture has shifted, by phase correlation (Kuglin and Hines 1975). This module does no I/O.

Light changes how strong edges are, and doors and loads replace some, but only a camera that turns moves them all. So
only the place of the best match counts, however little of the view has stayed the same.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.sight.faults import TURNED, UNRECOGNISED, Fault
from flockmq.features.cameras.sight.thumbnail import CELLS

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq.features.cameras.sight.thumbnail import Grid

TWISTS: Final = (-0.12, -0.05, 0.05, 0.12)
"""The rolls in radians, and the zooms as fractions, that are tried. Neither shifts the middle of a view."""
VIBRATION: Final = 3.0
"""How much better the next cell may match. That is a shift by three quarters of a cell, or 1.2 % of the width."""
CLEAR: Final = 0.2
"""The least correlation that proves a shift. Unrelated views have about half as much."""


def shift_of(edges: Grid, known_edges: Grid) -> Fault | None:
    """Return the fault of a view whose edges match the known ones best in another place than their own."""
    spectrum, known_spectrum = _phases(edges), _phases(known_edges)
    shifted = np.fft.irfft2((spectrum * known_spectrum.conj()).sum(axis=0))
    now, before = (np.fft.irfft2(phases).reshape(2, -1) for phases in (spectrum, known_spectrum))
    best = max(shifted.max(), np.einsum("ikn,in->k", before.take(_twists(), axis=1), now).max())
    near = shifted[np.ix_((-1, 0, 1), (-1, 0, 1))].max()
    if best <= near < VIBRATION * shifted[0, 0]:
        return None
    return TURNED if best >= CLEAR else UNRECOGNISED


def _phases(edges: Grid) -> npt.NDArray[np.complex128]:
    """Return the spectrum of edges, with the same strength at each frequency."""
    spectrum = np.fft.rfft2(edges)
    return np.asarray(spectrum / np.sqrt((abs(spectrum) ** 2).sum(axis=0) + 1e-6))


@cache
def _twists() -> npt.NDArray[np.intp]:
    """Return for each roll and zoom the cell that each cell then shows."""
    rows, columns = np.indices(CELLS).reshape(2, -1) + 0.5
    middle, factors = complex(*CELLS) / 2, np.exp(np.outer((1, 1j), TWISTS))
    at = np.outer(factors, rows + 1j * columns - middle) + middle
    return np.asarray(
        np.ravel_multi_index((at.real.astype(int), at.imag.astype(int)), CELLS, mode="clip")
    )
