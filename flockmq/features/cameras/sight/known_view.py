"""Compares a fixed camera's frames with the view that it was calibrated for. This module does no I/O.

It asks whether the picture has shifted (`shift.py`), and which tiles show something else than before. The usual view
follows shadows and daylight. The first view never changes, so that a mount which sags for weeks is noticed too.
"""

from __future__ import annotations

import math
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from flockmq.features.cameras.sight.faults import UNRECOGNISED, Fault
from flockmq.features.cameras.sight.shift import shift_of
from flockmq.features.cameras.sight.thumbnail import CELLS, TILES, shrunk_to, without_captions

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.cameras.geometry.ground import Flags
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.cameras.sight.thumbnail import Grid, Thumbnail

FOLLOW_S: Final = 60.0
"""The time constant of the usual view: longer than people stay in one place, and shorter than shadows do."""
BACKGROUND_MIN: Final = 0.2
"""The fraction of a view that a crowd must leave free for a comparison."""
EDGES_MIN: Final = 0.25
"""The mean square of a tile's edges, in two views together, below which it is bare and only its colour tells."""
MATCH_MIN: Final = 0.4
"""The least correlation of a tile's edges with its known ones."""
COLOUR_MAX: Final = math.log(1.3)
"""By how much a bare tile's red, green or blue may change, beyond the change of the light around it."""
LOAD: Final = (5, 4)
LOAD_TILES_MIN: Final = 14
"""Changed tiles hide the floor if this many lie within these rows and columns: a fourteenth of the picture. Fewer may
be a robot that the model does not know, which must not take away the ground around itself."""


class View(NamedTuple):
    """What a camera shows."""

    edges: Grid
    """See `Thumbnail.edges`; 0 where the background is unknown."""
    colours: Grid
    """See `Thumbnail.colours`; NaN where the background is unknown."""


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
    return View(thumbnail.edges() * background, np.where(is_free, thumbnail.colours(), np.nan))


class KnownView:
    """The view of one calibration.

    Args:
        first: The view when the calibration came into force.
        usual: The mean of the recent views, without what hid them.
    """

    def __init__(self, first: View, usual: View) -> None:
        self.first, self.usual = first, usual
        self.fault: Fault | None = None
        self._changed: Flags = np.zeros(TILES, bool)
        """A tile keeps its state while a detected object is in it."""

    def compare(self, view: View, background: Grid, elapsed_s: float) -> None:
        """Judge the view in a frame's background, and learn from its unchanged tiles."""
        weights = without_captions(background)
        self.fault = shift_of(view.edges * weights, self.first.edges * weights)
        if self.fault is UNRECOGNISED:
            self.fault = shift_of(view.edges * weights, self.usual.edges * weights)
        if self.fault is not None:
            return
        self.first, self.usual = _completed(self.first, view), _completed(self.usual, view)
        is_free = np.isfinite(view.colours[0])
        differs = _differs(view, self.first) & _differs(view, self.usual)
        self._changed = np.where(is_free, differs, self._changed)
        fractions = (is_free & ~differs) * np.float32(min(elapsed_s, 1.0) / FOLLOW_S)
        edges, colours = self.usual
        self.usual = View(
            edges + _as_cells(fractions) * (view.edges - edges),
            colours + fractions * np.nan_to_num(view.colours - colours),
        )

    def hidden(self) -> Flags:
        """Return the tiles that something large hides."""
        is_load = sliding_window_view(self._changed, LOAD).sum(axis=(2, 3)) >= LOAD_TILES_MIN
        around = np.pad(is_load, [(side - 1, side - 1) for side in LOAD])
        return np.asarray(self._changed & sliding_window_view(around, LOAD).any(axis=(2, 3)))


def _completed(known_view: View, view: View) -> View:
    """Return a known view with the parts that were behind people or masks so far."""
    return View(
        np.where(known_view.edges.any(axis=0), known_view.edges, view.edges),
        np.where(np.isnan(known_view.colours), view.colours, known_view.colours),
    )


def _differs(view: View, known_view: View) -> Flags:
    """Return the tiles that have other edges, or are bare and have another colour."""
    strength = shrunk_to((view.edges**2 + known_view.edges**2).sum(axis=0), TILES)
    agreement = 2 * shrunk_to((view.edges * known_view.edges).sum(axis=0), TILES)
    change = view.colours - known_view.colours
    is_bare = strength < EDGES_MIN
    is_recognised = ~is_bare & (agreement >= MATCH_MIN * strength) & np.isfinite(change[0])
    # Recognised tiles show the same surface as before, so their change is that of the light.
    weights = _nearness()[is_recognised.ravel()]
    light = change[:, is_recognised] @ weights / (weights.sum(axis=0) + 1e-9)
    has_other_colour = abs(change - light.reshape(change.shape)).max(axis=0) > COLOUR_MAX
    return np.asarray(np.where(is_bare, has_other_colour, ~is_recognised))


def _as_cells(tiles: Grid) -> Grid:
    return tiles.repeat(CELLS[0] // TILES[0], axis=0).repeat(CELLS[1] // TILES[1], axis=1)


@cache
def _nearness() -> Grid:
    """Return for each pair of tiles the weight of inverse distance interpolation (Shepard 1968)."""
    places = np.indices(TILES).reshape(2, -1, 1)
    return np.asarray((1.0 + ((places - places.swapaxes(1, 2)) ** 2).sum(axis=0)) ** -2, np.float32)
