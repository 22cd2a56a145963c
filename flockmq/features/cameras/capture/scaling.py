"""Cuts a region out of a whole frame, and gives it the size that a model takes.

OpenCV does that wherever it is installed, so all kinds of source give a model the same pixels. Only a Pi's camera
module works without it, and numpy then averages the pixels.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.capture.crop import cropped
from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.source import SourceKind
from flockmq.features.cameras.detection.letterbox import fitted
from flockmq.features.cameras.frames import ImageFit
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.engine.tensors.picture_tensor import resized

if TYPE_CHECKING:
    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.core.config.tables.inputs import Crop

SAMPLES: Final = 3
"""Without OpenCV, each pixel is the mean of this many rows and columns, which keeps fine patterns from aliasing."""


def region_at_size(
    picture: Picture,
    size: tuple[int, int],
    crop: Crop | None,
    placing: ImageFit = ImageFit.STRETCHED,
) -> Picture:
    """Return a region of a BGR picture as RGB, fitted into a height and a width."""
    region = cropped(picture, crop)
    if _has_opencv():
        from flockmq.features.cameras.capture.opencv import prepared  # noqa: PLC0415 - it needs OpenCV

        return prepared(region, size, placing)
    height, width = fitted((region.shape[0], region.shape[1]), size, placing)
    samples = resized(region, (SAMPLES * height, SAMPLES * width))
    sums = samples.reshape(height, SAMPLES, width, SAMPLES, 3).sum(axis=(1, 3), dtype=np.uint16)
    means: Picture = (sums[..., ::-1] // SAMPLES**2).astype(np.uint8)
    return means


@cache
def _has_opencv() -> bool:
    try:
        opener_for(SourceKind.FILE)
    except SensorError:
        return False
    return True
