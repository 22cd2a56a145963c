"""Features for models that take a photo, such as classifiers of ImageNet. They need OpenCV.

    [model]
    name = "photos"
    features = "flockmq.examples.photo_features:make"
    options = { directory = "photos" }

The model takes float32 of shape (1, 3, height, width), and runs when a reading names a new file: {"photo": "hall.jpg"}.
A camera or pictures on a topic need no features; see docs/guide/published-models.md.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from flockmq import Observation, Snapshot
from flockmq_agent.core.interfaces.backend import FloatArray

MEAN, DEVIATION = (123.675, 116.28, 103.53), (58.395, 57.12, 57.375)
"""Mean and deviation of red, green and blue in ImageNet. Check whether your model was trained with other values."""


class PhotoFeatures:
    """Gives the model the photo that the newest reading names."""

    horizon_s = 0.0

    def __init__(self, directory: str = ".") -> None:
        self._directory = Path(directory)
        self._path = self._directory

    def note(self, observation: Observation, world: Snapshot) -> bool:
        """Record the photo that an observation names, and return whether it names one."""
        del world
        reading = observation.reading
        name = reading.get("photo") if isinstance(reading, Mapping) else None
        if not isinstance(name, str):
            return False
        self._path = self._directory / Path(name).name  # never a file outside the folder
        return True

    def fill(self, into: FloatArray) -> None:
        """Overwrite all of the model's input, just before the model runs."""
        if into.shape[:2] != (1, 3):
            raise ValueError(f"these features give (1, 3, height, width), not {into.shape}")
        photo = cv2.imread(str(self._path))
        if photo is None:
            raise ValueError(f"{self._path} is not an image that OpenCV can read")
        height, width = into.shape[2:]
        small = cv2.resize(photo, (width, height), interpolation=cv2.INTER_AREA)
        colours = (cv2.cvtColor(small, cv2.COLOR_BGR2RGB) - np.array(MEAN)) / DEVIATION
        into[0] = colours.transpose(2, 0, 1)

    def state_age_ns(self) -> int:
        """Return 0: nothing comes from other devices."""
        return 0


def make(device: str, options: Mapping[str, Any]) -> PhotoFeatures:
    """Return the features that `features` in device.toml names."""
    del device
    return PhotoFeatures(**options)
