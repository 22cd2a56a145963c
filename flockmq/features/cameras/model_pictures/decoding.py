"""Decodes a JPEG or PNG file from a topic. Its size is checked first, since a small file may declare a huge picture."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final, cast

import cv2
import numpy as np

from flockmq.features.cameras.capture.scaling import region_at_size
from flockmq_agent.engine.tensors.picture_files import declared_pixels

if TYPE_CHECKING:
    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.core.config.tables.inputs import Crop

PIXELS_MAX: Final = 16_000_000
"""Maximum size of a picture: a phone's photo, which takes 48 MB when decoded."""


def decode_picture(data: bytes, size: tuple[int, int], crop: Crop | None = None) -> Picture:
    """Return a region of a file's picture as RGB, stretched to a height and a width. Raises ValueError."""
    try:
        if (pixels := declared_pixels(data)) > PIXELS_MAX:
            raise ValueError(f"has {pixels:,} pixels; send at most {PIXELS_MAX:,}")
        picture = cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR)
    except (struct.error, cv2.error):
        picture = None
    if picture is None:
        raise ValueError("is a damaged image")
    return region_at_size(cast("Picture", picture), size, crop)
