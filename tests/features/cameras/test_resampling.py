"""Pictures have the same pixels as in Pillow's `resize` with its bilinear filter."""

import numpy as np
import pytest

from flockmq.features.cameras.detection.resampling import with_rows

COLUMN = [0, 7, 56, 189, 192, 107, 232, 97, 0, 239, 88, 101]
PILLOWS = {
    1: [117],
    5: [19, 144, 161, 101, 124],
    8: [3, 54, 175, 149, 173, 59, 162, 96],
    11: [1, 16, 92, 190, 156, 170, 154, 34, 175, 117, 100],
    12: COLUMN,
    17: [0, 4, 20, 55, 146, 190, 184, 124, 170, 204, 109, 37, 77, 235, 128, 94, 101],
}
"""What Pillow makes of this column, by its new length."""


@pytest.mark.parametrize("rows", PILLOWS)
def test_column_is_the_same_as_in_pillow(rows):
    picture = np.uint8(COLUMN)[:, None, None]
    assert with_rows(picture, rows).ravel().tolist() == PILLOWS[rows]


def expected(values, length):
    """Return what Pillow's documented filter gives, one pixel after the other."""
    scale = len(values) / length
    reach = max(1.0, scale)
    pixels = []
    for number in range(length):
        middle = (number + 0.5) * scale
        shares = [max(0.0, 1 - abs(at + 0.5 - middle) / reach) for at in range(len(values))]
        whole = sum(shares)
        weights = [round(share / whole * 2**22) for share in shares]
        total = sum(weight * int(value) for weight, value in zip(weights, values, strict=True))
        pixels.append((total + 2**21) // 2**22)
    return pixels


@pytest.mark.long
@pytest.mark.parametrize(("before", "after"), [(480, 800), (1080, 800), (1920, 1066), (300, 7)])
def test_pictures_of_cameras_follow_the_filter(before, after):
    picture = np.random.default_rng(before).integers(0, 256, (before, 2, 3), np.uint8)
    resized = with_rows(picture, after)
    assert resized.shape == (after, 2, 3)
    for column in range(2):
        assert resized[:, column, 1].tolist() == expected(picture[:, column, 1], after)


def test_white_stays_white():
    assert (with_rows(np.full((97, 1, 3), 255, np.uint8), 41) == 255).all()
