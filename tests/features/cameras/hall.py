"""Pictures with the edges and the noise of real ones."""

import numpy as np

FLOOR = (
    (0.1, 0.95, 1.77, 1.7),
    (0.9, 0.95, 1.77, -1.7),
    (0.9, 0.6, 3.16, -2.39),
    (0.1, 0.6, 3.16, 2.39),
)
_NOISE = np.random.default_rng(0)


def hall(number):
    """Return a picture of grey boxes."""
    random, picture = np.random.default_rng(number), np.full((96, 128, 3), 110.0)
    for top, left, height, width, grey in random.integers(
        (0, 0, 4, 4, 30), (96, 128, 20, 20, 200), (150, 5)
    ):
        picture[top : top + height, left : left + width] = grey
    return picture


def noisy(picture):
    return (picture + _NOISE.integers(-2, 3, picture.shape)).clip(0, 255).astype(np.uint8)
