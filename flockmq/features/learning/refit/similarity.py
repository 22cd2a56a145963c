"""Recognises inputs that repeat earlier ones, such as the pictures of a covered camera or a still scene.

Repetitions teach nothing. They would displace useful examples, and appear among both the fitted and the held-back ones.
"""

from __future__ import annotations

from hashlib import shake_128
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.engine.tensors.image_input import picture_layout

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo

GRID: Final = 8
"""A picture is compared by the mean colours of this many rows and columns of blocks, which average out noise."""
LEVELS: Final = 3.0
"""Largest difference of a block between equal pictures, of 255. Noise of 10 levels gives 2.5 at 128 x 128."""
VALUES: Final = 3 * GRID * GRID
COMPARED_MAX: Final = 256
"""An input is compared with this many earlier ones, so that the work does not grow with their square."""


def sketch_of(arrays: Sequence[Array], tensors: Sequence[TensorInfo]) -> Array:
    """Return a summary of a model's real-valued inputs: a thumbnail of a picture, and otherwise a hash."""
    tensor = tensors[0]
    layout = picture_layout(tensor) if len(tensors) == 1 else None
    level = 1 / min(tensor.pixels[1]) if tensor.pixels else tensor.scale
    if layout is None or not level or min(layout.height, layout.width) < GRID:
        digest = shake_128(b"".join(array.tobytes() for array in arrays)).digest(VALUES)
        return np.frombuffer(digest, np.uint8).astype(np.float32)
    height, width, channels, channels_first = layout
    if channels_first:
        picture = arrays[0].reshape(channels, height, width).transpose(1, 2, 0)
    else:
        picture = arrays[0].reshape(height, width, channels)
    picture = picture[: height - height % GRID, : width - width % GRID]
    blocks = picture.reshape(GRID, height // GRID, GRID, width // GRID, channels).mean(axis=(1, 3))
    return np.resize(blocks / level, VALUES).astype(np.float32)


def is_repetition(sketch: Array, earlier: Sequence[Array]) -> bool:
    """Return whether a sketch shows the same as one of the last earlier ones."""
    compared = np.array(earlier[-COMPARED_MAX:]).reshape(-1, VALUES)
    return bool((np.abs(compared - sketch).max(axis=1) <= LEVELS).any())
