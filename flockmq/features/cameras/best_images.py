"""A camera's images: the newest frame, and the best image of each object. Needs OpenCV.

An image's quality is the detection's score times its area. An object that is cut off by the edge of the frame counts a
tenth. An object's image is cropped to its box and a margin. Regions that the owner has masked are black.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, cast

import cv2
import numpy as np

from flockmq.features.cameras.capture.opencv import shrunk
from flockmq.features.cameras.images.limits import SIDE_MAX
from flockmq.features.cameras.setting import geometry_of
from flockmq_agent.core.interfaces.images import (
    BestImage,
    ImageAccess,
    SeenObject,
    SensorView,
)

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Sequence

    from flockmq.features.cameras.frames import Frame, Picture
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.cameras.options import Options
    from flockmq.features.cameras.tracking.tracker import Track
    from flockmq_agent.core.interfaces.images import Points, Renderer

IMPROVEMENT_MIN: Final = 1.1
"""Factor by which an image must beat the previous best, since each costs milliseconds to crop and encode."""
GAP_NS: Final = 200_000_000
"""Minimum interval between candidate frames, which limits the time for cropping."""
EDGE: Final = 0.01
CUT_OFF: Final = 0.1
MARGIN: Final = 0.15
"""The margin of a crop around its box, as a fraction of the box's longer side. Boxes often cut off a head or a hand."""
WHOLE: Final = (0.0, 0.0, 1.0, 1.0)


class BestImages:
    """Selects the best image of each object in sight, with at most `side_max` pixels on a side."""

    def __init__(self, side_max: int) -> None:
        self._side_max = side_max
        self._quality: dict[str, float] = {}
        """The quality of the best image of each object in sight."""
        self._improved: dict[str, BestImage] = {}
        """The images that have improved since the last `take`, by id."""
        self._checked_ns = 0

    def see(self, frame: Frame, tracks: Sequence[Track], masks: Sequence[Points]) -> None:
        """Process a frame, given the objects in sight and the regions that must be black."""
        self._quality = {track.id: self._quality.get(track.id, 0.0) for track in tracks}
        if frame.captured_ns - self._checked_ns < GAP_NS:
            return
        self._checked_ns = frame.captured_ns
        for track in tracks:
            if _quality_of(track) > IMPROVEMENT_MIN * self._quality[track.id]:
                self.renew(frame, track, masks)

    def renew(self, frame: Frame, track: Track, masks: Sequence[Points]) -> None:
        """Make an object's image in a frame its best one, unless that frame does not show it."""
        if track.seen_ns == frame.captured_ns:
            self._quality[track.id] = _quality_of(track)
            crop = _render(frame, masks, _with_margin(track.box, frame.aspect), self._side_max)
            self._improved[track.id] = BestImage(track.id, track.kind, crop)

    def take(self) -> tuple[Sequence[BestImage], frozenset[str]]:
        """See `SensorImages.take`."""
        improved, self._improved = self._improved, {}
        return list(improved.values()), frozenset(self._quality)


class CameraImages:
    """The images of one camera; see `flockmq_agent.core.interfaces.images.SensorImages`.

    Args:
        options: The camera's options, whose `pictures` is not `off`.
    """

    def __init__(self, options: Options) -> None:
        self.access = cast("ImageAccess", options.pictures)
        self._geometry = geometry_of(options)
        self._overridden: tuple[str, ...] = ()
        self.fault = ""
        """See `SensorView.fault`."""
        self._newest: tuple[Frame, Sequence[Track], Counter[tuple[str, int]]] | None = None
        self._best = BestImages(SIDE_MAX)

    def configure(self, options: Options, overridden: tuple[str, ...]) -> None:
        """Take other options, and the names of those that come from the setting."""
        self._geometry, self._overridden = geometry_of(options), overridden

    def see(self, frame: Frame, tracks: Sequence[Track], crossed: Counter[tuple[str, int]]) -> None:
        """Process a frame, given the objects in sight and the crossings so far by (line, direction)."""
        self._newest = frame, tracks, crossed
        self._best.see(frame, tracks, self._geometry.masks)

    def newest(self) -> tuple[SensorView, Renderer] | None:
        """See `SensorImages.newest`."""
        if self._newest is None:
            return None
        frame, tracks, crossed = self._newest
        view = SensorView(
            frame.captured_ns // 1_000_000,
            tuple(map(_seen, tracks)),
            {line: (crossed[line, 1], crossed[line, -1]) for line in self._geometry.lines},
            self._geometry,
            self._overridden,
            self.fault,
        )
        return view, partial(_render, frame, self._geometry.masks, WHOLE)

    def take(self) -> tuple[Sequence[BestImage], frozenset[str]]:
        """See `SensorImages.take`."""
        return self._best.take()


def _render(frame: Frame, masks: Sequence[Points], region: Box, side_max: int) -> Picture:
    """Return a region of the whole frame, masked and RGB."""
    whole = frame.whole
    assert whole is not None, "a camera with images opens its source with `whole_side`"
    sides = np.array(whole.shape[:2])
    start = np.floor(region[:2] * sides).astype(int)
    end = np.ceil(region[2:] * sides).astype(int)
    part = whole[start[0] : end[0], start[1] : end[1]]
    picture = cast("Picture", cv2.cvtColor(shrunk(part, side_max), cv2.COLOR_BGR2RGB))
    scale = np.divide(picture.shape[:2], part.shape[:2])
    for mask in masks:
        pixels = (np.fliplr(mask) * sides - start) * scale
        cv2.fillPoly(picture, [np.fliplr(pixels).round().astype(np.int32)], (0, 0, 0))
    return picture


def _seen(track: Track) -> SeenObject:
    top, left, bottom, right = (round(float(edge), 3) for edge in track.box)
    box = left, top, right, bottom
    return SeenObject(track.id, track.kind, round(float(track.score), 2), box, track.lost)


def _with_margin(box: Box, aspect: float) -> Box:
    """Return a box with its margin, within the image."""
    top, left, bottom, right = box
    down = MARGIN * max(bottom - top, (right - left) * aspect)
    across = down / aspect
    return max(top - down, 0), max(left - across, 0), min(bottom + down, 1), min(right + across, 1)


def _quality_of(track: Track) -> float:
    """Return an object's score times its area as a fraction of the frame, reduced if the object is cut off."""
    top, left, bottom, right = box = track.box
    is_whole = min(box) > EDGE and max(box) < 1 - EDGE
    return track.score * (bottom - top) * (right - left) * (1 if is_whole else CUT_OFF)
