"""Finds the frames that show nothing new, so that the model need not examine them. This module does no I/O.

A frame is divided into cells, whose mean colours are almost free of a sensor's noise. It is compared with the last
frame that the model got, and not with its predecessor, so that slow changes add up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq.features.cameras.frames import Frame, Picture

CELL: Final = 8
"""The side of a cell, in pixels of the model's input: the stride of detectors' finest grid."""
CHANGE_MIN: Final = 10
"""The change of a cell's mean colour, out of 255, that counts as motion. Noise of 10 in each pixel, as at night,
changes no cell by as much as 9."""


class MotionGate:
    """Decides which frames of one camera go to the model.

    Args:
        rest_ns: The longest time between two frames that pass; 0 lets all pass.
    """

    def __init__(self, rest_ns: int) -> None:
        self._rest_ns = rest_ns
        self._cells: npt.NDArray[np.int16] | None = None
        """The cells of the last frame that was admitted."""
        self._admitted_ns = 0

    def passes(self, frame: Frame, *, is_needed: bool) -> bool:
        """Return whether a detector must examine a frame. With `is_needed`, it must even if nothing has moved."""
        return not self._rest_ns or self._admits(
            frame.picture, frame.captured_ns, is_needed=is_needed
        )

    def is_new(self, picture: Picture, captured_ns: int) -> bool:
        """Return whether a device's own model must examine a picture, which may be smaller than a cell."""
        return not self._rest_ns or self._admits(
            _in_whole_cells(picture), captured_ns, is_needed=False
        )

    def _admits(self, picture: Picture, captured_ns: int, *, is_needed: bool) -> bool:
        cells, before = _cells_of(picture), self._cells
        is_due = is_needed or captured_ns - self._admitted_ns >= self._rest_ns
        if is_due or before is None or _differ(cells, before):
            self._cells, self._admitted_ns = cells, captured_ns
            return True
        return False

    def reset(self) -> None:
        """Let the next frame pass, because the model gave no result for the last one."""
        self._cells = None


def _in_whole_cells(picture: Picture) -> Picture:
    """Repeat the last rows and columns until they fill a cell."""
    rows, columns = (-length % CELL for length in picture.shape[:2])
    return (
        np.pad(picture, ((0, rows), (0, columns), (0, 0)), "edge") if rows or columns else picture
    )


def _cells_of(picture: Picture) -> npt.NDArray[np.int16]:
    """Return the sum of each colour in each cell. The last few rows and columns may belong to none."""
    rows, columns = picture.shape[0] // CELL, picture.shape[1] // CELL
    covered = picture[: rows * CELL, : columns * CELL]
    # Adding whole slices is several times faster than a sum along an inner axis.
    strips = covered.reshape(rows, CELL, columns * CELL, 3).sum(axis=1, dtype=np.int16)
    stacked = np.ascontiguousarray(strips.swapaxes(0, 1)).reshape(columns, CELL, rows, 3)
    cells: npt.NDArray[np.int16] = stacked.sum(axis=1, dtype=np.int16)
    return cells


def _differ(cells: npt.NDArray[np.int16], before: npt.NDArray[np.int16]) -> bool:
    if cells.shape != before.shape:
        return True
    return bool(np.abs(cells - before).max(initial=0) >= CHANGE_MIN * CELL * CELL)
