"""Chooses the best picture of each object that a camera sees.

A picture is better if the model is surer and the object larger: score times area. One that is cut off by the edge of
the picture counts a tenth. Parts that the owner has masked are black.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.core.interfaces.images import PictureAccess, Shot
from flockmq_agent.sensors.camera.detection.letterbox import Masks, resized

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.sensors.camera.capture.reader import Frame, Picture
    from flockmq_agent.sensors.camera.detection.detections import Box, Detection
    from flockmq_agent.sensors.camera.options import Points
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["CameraPictures"]

BETTER: Final = 1.1
"""A picture must be better by so much, since each costs 10 ms to encode."""
GAP_NS: Final = 200_000_000
"""Frames in between are not looked at, so that few wait in memory, at 3 MB each."""
EDGE: Final = 0.01
CUT_OFF: Final = 0.1


class CameraPictures:
    """The pictures of one camera; see `agent.interfaces.pictures.Pictures`.

    Args:
        access: Where they may go.
        masks: Polygons that are black.
    """

    def __init__(self, access: PictureAccess, masks: Sequence[Points]) -> None:
        self.access = access
        self._masks = Masks(masks)
        self._newest: Frame | None = None
        self._worth: dict[str, float] = {}
        """Of the best picture of each object in sight."""
        self._better: dict[str, tuple[str, Frame]] = {}
        """Kind and frame of those that are new."""
        self._looked_ns = 0

    def see(self, frame: Frame, detections: Sequence[Detection], tracks: Sequence[Track]) -> None:
        """Take a frame with what was detected there, and the objects that are in sight."""
        self._newest = frame
        self._worth = {track.id: self._worth.get(track.id, 0.0) for track in tracks}
        if frame.captured_ns - self._looked_ns < GAP_NS:
            return
        self._looked_ns = frame.captured_ns
        scores = {detection.box: detection.score for detection in detections}
        for track in tracks:
            if track.seen_ns != frame.captured_ns:
                continue
            worth = scores.get(track.box, 0.0) * _visible(track.box)
            if worth > BETTER * self._worth[track.id]:
                self._worth[track.id] = worth
                self._better[track.id] = track.kind, frame

    def newest(self) -> Picture | None:
        """See `Pictures.newest`."""
        return None if self._newest is None else self._shown(self._newest)

    def take(self) -> tuple[Sequence[Shot], frozenset[str]]:
        """See `Pictures.take`."""
        better, self._better = self._better, {}
        shots = [Shot(name, kind, self._shown(frame)) for name, (kind, frame) in better.items()]
        return shots, frozenset(self._worth)

    def _shown(self, frame: Frame) -> Picture:
        """Return what people may see: the camera's own picture if there is one, else the model's, undistorted."""
        picture = frame.whole
        if picture is None:
            height = frame.picture.shape[0]
            picture = resized(frame.picture, (height, max(1, round(height * frame.aspect))))
        return np.ascontiguousarray(self._masks.apply(picture))


def _visible(box: Box) -> float:
    """Return the area of an object as a share of the picture; less if it is cut off."""
    top, left, bottom, right = box
    is_whole = min(box) > EDGE and max(box) < 1 - EDGE
    return (bottom - top) * (right - left) * (1 if is_whole else CUT_OFF)
