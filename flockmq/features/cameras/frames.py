"""A camera's frames, and the size and fit that a model asks of them."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt


class ImageFit(Enum):
    """How an image is fitted into a model's input, which has another aspect ratio."""

    STRETCHED = "stretched"
    STRETCHED_SHARP = "stretched and sharp"
    """Stretched, and shrunk without anti-aliasing. The undistorted modes do not anti-alias either."""
    STRETCHED_AS_PILLOW = "stretched as Pillow does"
    """Stretched with exactly the same result as Pillow, to the bit."""
    CENTRED = "centred"
    """Undistorted (letterboxed), with grey padding on two sides."""
    TOP_LEFT = "top left"
    """Undistorted, with grey padding below or on the right."""

    @property
    def distorts(self) -> bool:
        """Whether the image is stretched to fill the whole input."""
        return self not in {ImageFit.CENTRED, ImageFit.TOP_LEFT}


Picture: TypeAlias = npt.NDArray[np.uint8]
"""RGB, shape (height, width, 3)."""


class FrameSize(NamedTuple):
    """The input of a model, and how frames are fitted into it."""

    width: int
    height: int
    placing: ImageFit


class Frame(NamedTuple):
    """One captured image."""

    picture: Picture
    captured_ns: int
    """Monotonic time when the driver delivered it."""
    aspect: float = 1.0
    """See `Opened.aspect`."""
    whole: Picture | None = None
    """See `Opened.whole`."""
    lag_ns: int = 0
    """How far its stream had fallen behind by then."""
    is_live: bool = True
    """False for a frame of a recording."""
    is_stamped: bool = False
    """Whether it has a timestamp, as the frames of a video stream do."""
    size: FrameSize | None = None
    """What `Capture.size` was when it was taken."""
    pause_ms: float = 0.0
    """For how long its camera had shown nothing new by then (`sight/blindness.py`)."""
