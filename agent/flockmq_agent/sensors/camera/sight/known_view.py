"""Compares a fixed camera's frames with the view that it was calibrated for. This module does no I/O.

Light changes how strong edges are, and people hide some, but only a camera that turns moves them all. The usual view
follows shadows and goods. The first view never changes, so that a mount which sags for weeks is noticed too.
"""

from __future__ import annotations

import math
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.sensors.camera.sight.faults import (
    CHANGED,
    DAZZLED,
    PARTLY_COVERED,
    TURNED,
    Fault,
)
from flockmq_agent.sensors.camera.sight.thumbnail import (
    CELLS,
    DETAIL_MIN,
    TILES,
    WHITE,
    Grid,
    Thumbnail,
    shrunk_to,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    import numpy.typing as npt

    from flockmq_agent.sensors.camera.detection.detections import Box

__all__ = ["KnownView", "View", "background_of", "is_crowded", "view_of"]

FOLLOW_S: Final = 60.0
"""The time constant of the usual view: longer than people stay in one place, and shorter than shadows do."""
MATCH_MIN: Final = 0.4
"""The least correlation of two views' edges. Unrelated views have up to 0.2, and one view about the share of it that
is unchanged."""
SHIFT_GAIN: Final = 1.25
"""How much better a shifted view must match. Shelves and tiles repeat, but match no better than in their own place."""
TWISTS: Final = (-0.12, -0.05, 0.05, 0.12)
"""The rolls in radians, and the zooms as shares, that are tried. Neither shifts the middle of a view."""
FADED: Final = 0.3
"""The share of its usual detail below which a tile has lost it."""
FADED_MAX: Final = 0.2
"""The share of the tiles with detail that may lose it at once, as when a vehicle passes. An estimate."""
FADED_TILES_MIN: Final = 16
"""Fewer tiles than this, a twelfth of the picture, may be a pallet that was taken from a bare floor."""
BACKGROUND_MIN: Final = 0.2
"""The share of a view that a crowd must leave free for a comparison."""


class View(NamedTuple):
    """What a camera shows, whatever the light."""

    edges: Grid
    """See `Thumbnail.edges`."""
    detail: Grid
    """`Thumbnail.detail` as a share of the brightness."""


def background_of(thumbnail: Thumbnail, boxes: Iterable[Box]) -> Grid:
    """Return 1 for each cell that neither a mask nor a detected object hides."""
    background = np.floor(shrunk_to(thumbnail.shown, CELLS))
    for top, left, bottom, right in boxes:
        rows = slice(max(int(top * CELLS[0]), 0), math.ceil(bottom * CELLS[0]))
        background[rows, max(int(left * CELLS[1]), 0) : math.ceil(right * CELLS[1])] = 0
    return background


def is_crowded(thumbnail: Thumbnail, background: Grid) -> bool:
    """Return whether objects hide so much that the view cannot be recognised."""
    return bool(background.mean() < BACKGROUND_MIN * thumbnail.shown.mean())


def view_of(thumbnail: Thumbnail, background: Grid) -> View:
    """Return the view in a frame's background."""
    is_free = shrunk_to(background, TILES) == 1
    return View(thumbnail.edges() * background, thumbnail.detail / thumbnail.brightness * is_free)


class KnownView:
    """The view of one calibration.

    Args:
        first: The view when the calibration came into force.
        usual: The mean of the recent views without a fault.
    """

    def __init__(self, first: View, usual: View) -> None:
        self.first, self.usual = first, usual
        self._fault: Fault | None = None

    def compare(self, thumbnail: Thumbnail, background: Grid, passed_s: float) -> Fault | None:
        """Return the fault of a frame, and learn from one that has none."""
        if is_crowded(thumbnail, background):
            return self._fault
        view, is_free = view_of(thumbnail, background), shrunk_to(background, TILES) == 1
        self._fault = self._displacement(view, background) or self._loss(thumbnail, is_free)
        if self._fault is None:
            share, (edges, detail) = min(passed_s, 1.0) / FOLLOW_S, self.usual
            self.usual = View(
                edges + share * background * (view.edges - edges),
                detail + share * (view.detail - detail) * is_free,
            )
        return self._fault

    def _displacement(self, view: View, background: Grid) -> Fault | None:
        has_match = False
        for known in (self.first, self.usual):
            in_place, best = _matches(view.edges, known.edges * background)
            if best >= max(MATCH_MIN, SHIFT_GAIN * in_place):
                return TURNED
            has_match = has_match or in_place >= MATCH_MIN
        return None if has_match else CHANGED

    def _loss(self, thumbnail: Thumbnail, is_free: npt.NDArray[np.bool_]) -> Fault | None:
        # Detail that has gone slowly belonged to goods or shadows, unless the sun has crept over it.
        is_white, first = shrunk_to(thumbnail.grey, TILES) > WHITE, self.first.detail
        lasting = (
            np.where(is_white, first, np.minimum(first, self.usual.detail)) * thumbnail.brightness
        )
        expected = is_free & (FADED * lasting >= DETAIL_MIN)
        faded = expected & (thumbnail.detail_at_most < FADED * lasting)
        if faded.sum() < max(FADED_MAX * expected.sum(), FADED_TILES_MIN):
            return None
        return DAZZLED if is_white[faded].mean() > 1 / 2 else PARTLY_COVERED


def _matches(edges: Grid, known: Grid) -> tuple[float, float]:
    """Return the correlation of two views' edges in place, and at the best shift, roll or zoom if that could matter."""
    scale = math.sqrt(float((edges * edges).sum() * (known * known).sum())) or 1.0
    in_place = float((edges * known).sum()) / scale
    if SHIFT_GAIN * in_place > 1:
        return in_place, in_place
    spectrum = (np.fft.rfft2(edges) * np.fft.rfft2(known).conj()).sum(axis=0)
    twisted = np.einsum(
        "ikn,in->k", known.reshape(2, -1).take(_twists(), axis=1), edges.reshape(2, -1)
    )
    return in_place, float(max(np.fft.irfft2(spectrum).max(), twisted.max())) / scale


@cache
def _twists() -> npt.NDArray[np.intp]:
    """Return for each roll and zoom the cell that each cell then shows."""
    rows, columns = np.indices(CELLS).reshape(2, -1) + 0.5
    middle, factors = complex(*CELLS) / 2, np.exp(np.outer((1, 1j), TWISTS))
    at = np.outer(factors, rows + 1j * columns - middle) + middle
    return np.asarray(
        np.ravel_multi_index((at.real.astype(int), at.imag.astype(int)), CELLS, mode="clip")
    )
