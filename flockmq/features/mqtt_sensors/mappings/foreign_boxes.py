"""Places the boxes of another program's detector, with the calibration that flockmq's own cameras use."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.options import check_geometry, read_with_lens
from flockmq.features.mqtt_sensors.mappings.options import PAGE
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.position_keys import PlacementError, read_text
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Mapping

logger = get_logger(__name__)

KEYS: Final = ("pixels", "floor", "lens", "masks", "heights_m")
"""The keys of `camera`. All but the first are those of a camera's `[sensor]`."""
OVERHANG: Final = 0.05
"""By which fraction of the image a box may exceed it, as an unclipped one does (an estimate)."""
_Side = Annotated[int, msgspec.Meta(ge=32, le=65_535)]


class BoxPlacer:
    """A fixed foreign camera on the floor. Raises SensorError if `camera` of `[sensor.scan]` is invalid.

    Attributes:
        view: The camera's pose and coverage.
    """

    def __init__(self, camera: Mapping[str, Any]) -> None:
        if unknown := sorted(camera.keys() - set(KEYS)):
            raise SensorError(f'camera has the unknown key "{unknown[0]}"; use {", ".join(KEYS)}')
        table = {"source": 0, **camera}
        try:
            self._pixels = msgspec.convert(table.pop("pixels", None), tuple[_Side, _Side])
        except msgspec.ValidationError:
            raise SensorError(
                "camera needs the size of the image; write pixels = [width, height]"
            ) from None
        options = read_with_lens(table, PAGE)
        if not options.floor:
            raise SensorError(f"camera has no calibration; add `floor`, and see {PAGE}")
        check_geometry(options)
        self._floor = FloorView(options, self._pixels[0] / self._pixels[1])
        self.view = self._floor.scan((), (), ())._replace(moves_with_device=False)
        if self._floor.warning:
            logger.warning("floor of camera in [sensor.scan] %s", self._floor.warning)

    def placed(self, entry: dict[str, Any]) -> dict[str, Any] | None:
        """Return a sighting with the places of its box; None if that is not on the floor. Raises PlacementError."""
        (width, height), box = self._pixels, entry.get("box")
        try:
            left, top, right, bottom = msgspec.convert(box, tuple[float, float, float, float])
        except msgspec.ValidationError:
            left = top = right = bottom = 0.0
        fractions = top / height, left / width, bottom / height, right / width
        if min(right - left, bottom - top) <= 1:
            raise PlacementError(f"box is {box!r:.40}; give left, top, right and bottom in pixels")
        if min(fractions) < -OVERHANG or max(fractions) > 1 + OVERHANG:
            raise PlacementError(f"box {box!r:.40} exceeds the image; correct `pixels` in `camera`")
        scan = self._floor.scan([Detection(read_text(entry, "kind"), 1.0, fractions)], (), ())
        if not scan.detections:
            return None
        place = scan.detections[0]
        error_m = math.sqrt(place.covariance[0] + place.covariance[2])
        other_m = place.other[:2] if place.other else None
        return {"error_m": error_m, **entry, "x": place.x_m, "y": place.y_m, "other_m": other_m}
