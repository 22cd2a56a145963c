"""The part of a camera's image that a model gets: its `crop`, without its `masks`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.cameras.capture.crop import region_of
from flockmq.features.cameras.capture.scaling import region_at_size
from flockmq.features.cameras.detection.letterbox import Masks

if TYPE_CHECKING:
    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.core.config.tables.inputs import CameraInput


class MaskedRegion:
    """The region of a camera whose frames have this ratio of width to height."""

    def __init__(self, camera: CameraInput, aspect: float) -> None:
        self.aspect = aspect
        self._crop = camera.crop
        left, top, right, bottom = region_of(camera.crop, aspect)
        self.polygons = [
            tuple(((x - left) / (right - left), (y - top) / (bottom - top)) for x, y in mask)
            for mask in camera.masks
        ]
        """The masks, in fractions of the region."""
        self.masks = Masks(self.polygons)

    def cut_from(self, whole: Picture, size: tuple[int, int]) -> Picture:
        """Return the masked region of a whole BGR frame as RGB, in a height and a width. Any thread may call this."""
        return Masks(self.polygons).apply(region_at_size(whole, size, self._crop))
