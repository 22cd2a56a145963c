"""A calibrated camera's view of the floor: places its boxes, and says what it covers. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan
from flockmq_agent.sensors.camera.geometry.homography import FloorCamera
from flockmq_agent.world.floor.state import kind_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from flockmq_agent.sensors.camera.detection.detections import Box, Detection
    from flockmq_agent.sensors.camera.options import Options
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["FloorView"]

HEIGHTS_M: Final = {"person": 1.7}
"""Heights that need no setting. Only a kind with a height can be placed by its top while its foot is hidden."""


class FloorView:
    """The floor as one camera sees it.

    Args:
        options: The camera's options, with `floor`.
        aspect: Aspect ratio (width / height) of the camera's frames.
    """

    def __init__(self, options: Options, aspect: float) -> None:
        self.aspect = aspect
        self._score_min = options.score_min
        self._heights_m = HEIGHTS_M | {
            kind_name(kind): each for kind, each in options.heights_m.items()
        }
        self._camera = camera = FloorCamera(options.floor, aspect)
        blind = tuple(filter(None, map(camera.area, options.masks)))
        self._scan = FloorScan(camera.pose, camera.outline or None, blind)

    def place(self, kind: str, box: Box) -> tuple[float, float] | tuple[None, None]:
        """Return x and y of a box on the floor, in centimetres' precision; two None if it does not stand on it."""
        located = self._camera.locate(box, self._heights_m.get(kind_name(kind)))
        return (round(located[0], 2), round(located[1], 2)) if located else (None, None)

    def scan(
        self, detections: Iterable[Detection], tracks: Iterable[Track], kinds: Sequence[str]
    ) -> FloorScan:
        """Return a frame's detections on the floor, each with the id of the image's track that it has continued."""
        ids = {track.box: track.id for track in tracks if not track.missed}
        placed = []
        for kind, score, box in detections:
            name = kind_name(kind)
            if located := self._camera.locate(box, self._heights_m.get(name)):
                placed.append(
                    FloorDetection(
                        name, *located, ids.get(box, ""), is_weak=score < self._score_min
                    )
                )
        return self._scan._replace(detections=tuple(placed), kinds=tuple(kinds))
