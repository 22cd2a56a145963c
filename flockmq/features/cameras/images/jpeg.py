"""Encodes images as JPEG. Imported only if a camera offers images, since OpenCV takes 40 MB."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import cv2

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt

QUALITIES: Final = (85, 70, 50, 30)
"""JPEG qualities, tried in order until the file is small enough. If none suffices, the image's sides are halved."""


def jpeg_of(picture: npt.NDArray[np.uint8], side_max: int, bytes_max: int) -> bytes:
    """Encode an RGB image as JPEG with at most `side_max` pixels on a side and `bytes_max` bytes."""
    longest = max(picture.shape[:2])
    side = min(side_max, longest)
    pixels = cv2.cvtColor(picture, cv2.COLOR_RGB2BGR)
    while True:
        size = [
            max(1, round(length * side / longest))
            for length in (picture.shape[1], picture.shape[0])
        ]
        small = (
            pixels if side == longest else cv2.resize(pixels, size, interpolation=cv2.INTER_AREA)
        )
        for quality in QUALITIES:
            _, encoded = cv2.imencode(".jpg", small, [cv2.IMWRITE_JPEG_QUALITY, quality])
            if len(encoded) <= bytes_max or side < 32:
                return bytes(encoded)
        side //= 2
