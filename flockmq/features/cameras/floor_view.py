"""A calibrated camera's view of the floor: places its boxes, and says what it covers. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.geometry.bodies import BORDER, BoxLocator
from flockmq.features.cameras.geometry.camera import Camera, axes_of
from flockmq.features.cameras.geometry.fitting import fit_camera, may_be_squeezed
from flockmq.features.cameras.geometry.ground import (
    covered_ground,
    ground_in_tiles,
    masked_ground,
)
from flockmq.features.cameras.geometry.point_checks import calibration_warning, contradiction
from flockmq.features.cameras.tracking.lens import HEIGHT_M
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.core.interfaces.images import Intrinsics
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan
from flockmq_agent.world.floor.geometry import contains

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.geometry.ground import Flags
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.cameras.options import Options
    from flockmq.features.cameras.tracking.tracker import Track
    from flockmq_agent.contract.payloads.floor import Polygon
    from flockmq_agent.core.interfaces.sensor import FloorPlace

HEIGHTS_M: Final = {"person": 1.7}
"""Heights that need no setting. Only a kind with a height can be placed by its top while its foot is hidden."""
TARGET_HEIGHT_M: Final = 0.1
"""The size that a robot's coverage assumes for a remembered class without `heights_m`: that of a can."""
SIDE_MIN: Final = 1e-4
"""A box that is thinner than this fraction of the image has no pixel, as when it was clipped to the border."""
REACH: Final = 1.25
"""The camera covers the floor up to this multiple of the distance to its furthest point pair."""
REACH_HEIGHTS: Final = 20
"""A camera without floor points covers the floor up to this multiple of its height. Further ground is less than three
degrees below the horizon, so an error of the tilt hides it."""
RANGE_M_MIN: Final = 20.0
"""Even the lowest such camera places objects this far away, since a person's size also tells the distance."""
OUT_OF_VIEW: Final = (
    "is out of view, or so far away that objects are too small for the detector; "
    "check height_m and view_deg, and that tilt_deg is positive downwards"
)
TOO_SMALL: Final = (
    "lies where objects are too small for the detector; "
    "use a larger model input or a narrower lens, or lower pixels_min if your model finds smaller objects"
)
NO_TARGETS: Final = (
    f"is too far away for the detector to find a target of {TARGET_HEIGHT_M:g} m on it; "
    "tilt the camera further down, or give the height of each remembered class in heights_m"
)


def heights_of(options: Options) -> dict[str, float]:
    """Return the heights that are known, by the floor's name of each kind."""
    return HEIGHTS_M | {kind_name(kind): height_m for kind, height_m in options.heights_m.items()}


class FloorView:
    """The floor as one camera sees it.

    Args:
        options: The camera's options, with `floor` or `height_m`.
        aspect: Aspect ratio (width / height) of the camera's frames.
        pixels: Width and height of a frame in the detector's input, if they are known.
        targets: The remembered classes of a camera on a robot.

    Attributes:
        warning: What is questionable about the floor, as the end of a sentence with the remedy; empty if nothing is.
    """

    def __init__(
        self,
        options: Options,
        aspect: float,
        pixels: tuple[int, int] | None = None,
        targets: Collection[str] = (),
    ) -> None:
        self.shape = aspect, pixels
        self._score_min = options.score_min
        self._heights_m = heights_of(options)
        if options.floor:
            camera = fit_camera(options.floor, options.lens, aspect).camera
            reach_m = REACH * max(math.dist(camera.position[:2], at[2:]) for at in options.floor)
            is_stretch_open = options.lens is None and may_be_squeezed(aspect)
            self._locator = BoxLocator(camera, 2 * reach_m, may_be_squeezed=is_stretch_open)
        else:
            camera = _measured_camera(options, aspect)
            reach_m = REACH_HEIGHTS * float(camera.position[2])
            self._locator = BoxLocator(camera, max(2 * reach_m, RANGE_M_MIN), may_be_squeezed=False)
        self.camera = camera
        height_m = min(
            self._heights_m.get(kind_name(kind), HEIGHT_M) for kind in options.kinds or HEIGHTS_M
        )
        covers = covered_ground(camera, reach_m, height_m, pixels, options.pixels_min)
        blind = tuple(
            filter(None, (masked_ground(camera, reach_m, mask) for mask in options.masks))
        )
        if options.floor:
            flaw = contradiction(options.floor, options.lens) or ("" if covers else TOO_SMALL)
            self.warning = flaw or calibration_warning(options.floor, options.lens, camera)
        else:
            self.warning = flaw = "" if covers else OUT_OF_VIEW
        detected = set(map(kind_name, options.kinds)) or targets
        unsized = sorted(
            kind for kind in targets if kind in detected and kind not in self._heights_m
        )
        self._targets, small = targets, None
        if unsized:
            least_m = min(height_m, TARGET_HEIGHT_M)
            small = covered_ground(camera, reach_m, least_m, pixels, options.pixels_min)
            self.warning = self.warning or ("" if small else NO_TARGETS)
        self._scan = FloorScan(
            camera.pose,
            covers or None,
            blind,
            is_whole=not flaw,
            moves_with_device=True,
            height_m=max(float(camera.position[2]) * (1 - camera.height_error), 0.0),
            small_kinds=tuple(unsized),
            small_covers=small or None,
        )
        self._scanned: dict[tuple[str, Box], list[FloorPlace]] = {}
        """The places of the last scan's boxes."""

    def place(self, kind: str, box: Box) -> tuple[float, float] | tuple[None, None]:
        """Return the likeliest x and y of a box, in centimetres' precision; two None if it is not on the floor."""
        places = self._scanned.get((kind, box)) or self._locate(kind_name(kind), box, ())
        return (round(places[0].x_m, 2), round(places[0].y_m, 2)) if places else (None, None)

    def scan(
        self, detections: Sequence[Detection], tracks: Iterable[Track], kinds: Sequence[str]
    ) -> FloorScan:
        """Return a frame's detections on the floor, each with the id of the image's track that it has continued."""
        ids = {track.box: track.id for track in tracks if not track.missed}
        boxes, placed, unplaced, self._scanned = (
            [detection.box for detection in detections],
            [],
            [],
            {},
        )
        for kind, score, box in detections:
            name, is_weak = kind_name(kind), score < self._score_min
            places = self._scanned[kind, box] = self._locate(name, box, boxes)
            if places:
                other = places[1] if len(places) > 1 else None
                is_cut_off = name in self._targets and box[2] > 1 - BORDER
                placed.append(
                    FloorDetection(
                        name,
                        *places[0],
                        ids.get(box, ""),
                        is_weak=is_weak,
                        other=other,
                        is_cut_off=is_cut_off,
                    )
                )
            elif not is_weak and self._ends_on_covered_ground(box):
                unplaced.append(name)
        return self._scan._replace(
            detections=tuple(placed), kinds=tuple(kinds), unplaced=tuple(unplaced)
        )

    def ground_behind(self, tiles: Flags) -> tuple[Polygon, ...]:
        """Return the ground that these tiles of the image show, as far as the coverage reaches."""
        if not self._scan.covers or not tiles.any():
            return ()
        reach_m = max(math.dist(self.camera.position[:2], corner) for corner in self._scan.covers)
        return ground_in_tiles(self.camera, reach_m, tiles)

    def _ends_on_covered_ground(self, box: Box) -> bool:
        if not self._scan.covers or _is_empty(box):
            return False
        _, left, bottom, right = box
        return contains(
            self._scan.covers, *self.camera.on_floor(np.array([(left + right) / 2, bottom]))
        )

    def _locate(self, kind: str, box: Box, others: Sequence[Box]) -> list[FloorPlace]:
        if _is_empty(box):
            return []
        if kind == "person":
            return self._locator.person(box, self._heights_m[kind], others)
        return self._locator.thing(box, self._heights_m.get(kind), others)


def _measured_camera(options: Options, aspect: float) -> Camera:
    """Return the camera that a height, a tilt and an angle of view describe. It looks along its device's x axis."""
    focal = 0.5 / math.tan(math.radians(options.view_deg) / 2)
    return Camera(
        options.lens or Intrinsics((focal / aspect, focal)),
        np.array([0.0, 0.0, options.height_m]),
        axes_of(0, math.radians(options.tilt_deg or 0), 0),
    )


def _is_empty(box: Box) -> bool:
    top, left, bottom, right = box
    return min(bottom - top, right - left) < SIDE_MIN
