"""Reduces a frame to its edges and colours, and judges what one frame alone can tell. It does no I/O.

Whatever lies on a lens is far out of focus, so it has no detail. A sensor's noise is no detail either: unlike an edge,
it does not continue in the next row or column.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, TypeAlias

import numpy as np
import numpy.typing as npt

from flockmq.features.cameras.geometry.polygons import pixels_inside
from flockmq.features.cameras.sight.faults import BLURRED, COVERED, DARK, DAZZLED, Fault

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.core.interfaces.images import Points

Grid: TypeAlias = npt.NDArray[np.float32]

PIXELS: Final = (96, 128)
"""Rows and columns of a thumbnail. A pixel is about as wide as the limbs of the smallest person that models find."""
CELLS: Final = (48, 64)
"""The grid of edges. A cell spans about one degree, which is more than a mount vibrates."""
TILES: Final = (12, 16)
"""The grid of detail and colours."""
CAPTION: Final = 0.1
"""The fraction of a picture, at its top and at its bottom, into which cameras write their name and clock."""
CONTRAST_MIN: Final = 24
"""The least range of brightness, of 255. Below about 20, YOLOX-Nano loses the distant people of PETS 2009."""
BLACK: Final = 16
WHITE: Final = 235
"""The limits of video's range, beyond which a camera may clip."""
CLIPPED_MAX: Final = 0.7
"""The fraction of a picture that may be black or white. A bright wall, or the corners of a fisheye, fill over half."""
DETAIL_MIN: Final = 1.0
"""The detail of a tile that shows something: one level of brightness, which rounding cannot cause."""
DETAILED_MIN: Final = 0.06
"""The fraction of tiles that must have detail. One edge across the picture gives more."""
CHANCE: Final = 0.35
"""The fraction of noise that seems to continue in a tile: three standard deviations."""
SHARPNESS_MIN: Final = 0.48
SHARPNESS_MAX: Final = 1.5
"""Limits of the ratio of fine to coarse edges. Scenes look alike at all scales, so nine of them had 0.66 to 0.97.
A blur that hides distant people gives about 0.4, and the grain of a dark picture more than 1.5."""
DIM: Final = 64
"""The brightness below which a picture without detail is called dark."""
EDGE_CONTRAST: Final = 0.05
"""The step in brightness, as a fraction of the mean, above which edges count about equally, however they are lit."""


def unmasked(masks: Sequence[Points]) -> Grid:
    """Return 1 for each pixel of a thumbnail that is clear of the masks and their edges, and otherwise 0."""
    hidden = np.zeros(PIXELS, bool)
    for mask in masks:
        hidden |= pixels_inside(mask, *PIXELS)
    near = np.lib.stride_tricks.sliding_window_view(np.pad(hidden, 3), (7, 7)).any(axis=(2, 3))
    return np.asarray(~near, np.float32)


def tiles_of(polygon: Points) -> npt.NDArray[np.bool_]:
    """Return the tiles that a polygon in the picture reaches into."""
    return shrunk_to(pixels_inside(polygon, *PIXELS).astype(np.float32), TILES) > 0


def without_captions(grid: Grid) -> Grid:
    """Return a grid with 0 in the rows of a caption, which stays sharp and in place whatever the camera sees."""
    masked, rows = grid.copy(), round(CAPTION * len(grid))
    masked[:rows] = masked[-rows:] = 0
    return masked


def shrunk_to(grid: Grid, shape: tuple[int, int]) -> Grid:
    """Return the means of a grid's blocks. Its sides are multiples of `shape`."""
    strips = grid.reshape(shape[0], -1, grid.shape[1]).mean(axis=1)
    means: Grid = np.ascontiguousarray(strips.T).reshape(shape[1], -1, shape[0]).mean(axis=1).T
    return means


class Thumbnail:
    """One frame, reduced.

    Args:
        picture: The frame.
        shown: The result of `unmasked`.
    """

    def __init__(self, picture: Picture, shown: Grid) -> None:
        self.shown = shown
        self._picture, self._grey = picture, _grey(picture)
        self._levels = np.sort(self._grey[::2, ::2][shown[::2, ::2] > 0])

    def fault(self) -> Fault | None:
        """Return why a detector could miss people in this frame, whatever the camera looks at."""
        levels = self._levels
        if not levels.size:
            return COVERED
        outliers = levels.size // 50  # such as a lamp, or the camera's clock
        examined = without_captions(self.shown)
        fine, total = _bends(self._grey, examined)
        coarse, _ = _bends(shrunk_to(self._grey, CELLS), np.floor(shrunk_to(examined, CELLS)))
        sharpness = math.sqrt(max(float(fine.sum()), 0) / max(float(coarse.sum()), DETAIL_MIN))
        usual, has_detail = levels[levels.size // 2], fine - CHANCE * total >= DETAIL_MIN**2
        if (
            levels[-1 - outliers] - levels[outliers] < CONTRAST_MIN
            or np.mean((levels < BLACK) | (levels > WHITE)) > CLIPPED_MAX
            or has_detail.mean() < DETAILED_MIN * examined.mean()
            or (usual < DIM and sharpness > SHARPNESS_MAX)
        ):
            return DARK if usual < DIM else DAZZLED if usual > WHITE else COVERED
        return BLURRED if sharpness < SHARPNESS_MIN else None

    def edges(self) -> Grid:
        """Return the direction of the edge in each cell, shape (2, *CELLS); shorter than 1 where it is faint."""
        slopes = np.array(np.gradient(shrunk_to(self._grey, CELLS)))
        brightness = max(float(self._levels.mean()), 1)
        edges: Grid = slopes / (np.hypot(*slopes) + EDGE_CONTRAST / 2 * brightness)
        return edges

    def colours(self) -> Grid:
        """Return the logarithm of each tile's mean colour, shape (3, *TILES), to which a change of light adds."""
        rows, columns = _spread(CELLS, self._picture)
        channels = self._picture[rows][:, columns].astype(np.float32).transpose(2, 0, 1)
        colours: Grid = np.log(
            np.array([shrunk_to(channel, TILES) for channel in channels]) + BLACK
        )
        return colours


def _spread(counts: tuple[int, int], picture: Picture) -> list[npt.NDArray[np.intp]]:
    """Return so many rows and columns of a picture, evenly spaced."""
    return [
        (2 * np.arange(count) + 1) * side // (2 * count)
        for count, side in zip(counts, picture.shape[:2], strict=True)
    ]


def _grey(picture: Picture) -> Grid:
    """Return the mean brightness of about nine points in each pixel of the thumbnail."""
    rows, columns = _spread((3 * PIXELS[0], 3 * PIXELS[1]), picture)
    # Adding whole slices is several times faster than a sum along an inner axis.
    strips = picture[rows].reshape(PIXELS[0], 3, -1).sum(axis=1, dtype=np.uint16)
    grey = (strips[:, 0::3] + strips[:, 1::3] + strips[:, 2::3])[:, columns]
    return np.ascontiguousarray(
        grey[:, 0::3] + grey[:, 1::3] + grey[:, 2::3], np.float32
    ) / np.float32(27)


def _bends(grey: Grid, shown: Grid) -> tuple[Grid, Grid]:
    """Return each tile's energy of second differences, which a smooth shade lacks: what continues, and all."""
    across, down = np.zeros_like(grey), np.zeros_like(grey)
    across[:, 1:-1], down[1:-1] = np.diff(grey, 2, axis=1), np.diff(grey, 2, axis=0)
    continued = np.zeros_like(grey)
    continued[1:] = across[1:] * across[:-1]
    continued[:, 1:] += down[:, 1:] * down[:, :-1]
    return shrunk_to(continued * shown, TILES), shrunk_to((across**2 + down**2) * shown, TILES)
