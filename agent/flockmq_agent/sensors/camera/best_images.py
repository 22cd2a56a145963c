"""Chooses the best image of each object that a camera sees.

An image's quality is the detection's score times its area. An object that is cut off by the edge of the frame counts a
tenth. Regions that the owner has masked are black.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.core.interfaces.images import BestImage, ImageAccess
from flockmq_agent.sensors.camera.detection.letterbox import Masks, resized

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.sensors.camera.capture.reader import Frame, Picture
    from flockmq_agent.sensors.camera.detection.detections import Box, Detection
    from flockmq_agent.sensors.camera.options import Points
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["CameraImages"]

IMPROVEMENT_MIN: Final = 1.1
"""Factor by which an image must beat the previous best, since each costs 10 ms to encode."""
GAP_NS: Final = 200_000_000
"""Minimum interval between candidate frames, so that few frames wait in memory, at 3 MB each."""
EDGE: Final = 0.01
CUT_OFF: Final = 0.1


class CameraImages:
    """The images of one camera; see `flockmq_agent.core.interfaces.images.SensorImages`.

    Args:
        access: Who may see the images.
        masks: Polygons to black out.
    """

    def __init__(self, access: ImageAccess, masks: Sequence[Points]) -> None:
        self.access = access
        self._masks = Masks(masks)
        self._newest: Frame | None = None
        self._quality: dict[str, float] = {}
        """The quality of the best image of each object in sight."""
        self._improved: dict[str, tuple[str, Frame]] = {}
        """Kind and frame of each object whose best image has improved since the last `take`."""
        self._checked_ns = 0

    def see(self, frame: Frame, detections: Sequence[Detection], tracks: Sequence[Track]) -> None:
        """Process a frame, given its detections and the objects that are in sight."""
        self._newest = frame
        self._quality = {track.id: self._quality.get(track.id, 0.0) for track in tracks}
        if frame.captured_ns - self._checked_ns < GAP_NS:
            return
        self._checked_ns = frame.captured_ns
        scores = {detection.box: detection.score for detection in detections}
        for track in tracks:
            if track.seen_ns != frame.captured_ns:
                continue
            quality = scores.get(track.box, 0.0) * _visible_area(track.box)
            if quality > IMPROVEMENT_MIN * self._quality[track.id]:
                self._quality[track.id] = quality
                self._improved[track.id] = track.kind, frame

    def newest(self) -> Picture | None:
        """See `SensorImages.newest`."""
        return None if self._newest is None else self._for_display(self._newest)

    def take(self) -> tuple[Sequence[BestImage], frozenset[str]]:
        """See `SensorImages.take`."""
        improved, self._improved = self._improved, {}
        shots = [
            BestImage(name, kind, self._for_display(frame))
            for name, (kind, frame) in improved.items()
        ]
        return shots, frozenset(self._quality)

    def _for_display(self, frame: Frame) -> Picture:
        """Return the masked image for display: the full frame if available, else the model's input, undistorted."""
        picture = frame.whole
        if picture is None:
            height = frame.picture.shape[0]
            picture = resized(frame.picture, (height, max(1, round(height * frame.aspect))))
        return np.ascontiguousarray(self._masks.apply(picture))


def _visible_area(box: Box) -> float:
    """Return an object's area as a fraction of the frame, reduced if the object is cut off."""
    top, left, bottom, right = box
    is_whole = min(box) > EDGE and max(box) < 1 - EDGE
    return (bottom - top) * (right - left) * (1 if is_whole else CUT_OFF)
