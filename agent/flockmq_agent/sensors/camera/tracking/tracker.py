"""Multi-object tracker: follows objects from frame to frame, so that a standing object keeps one id.

Detections and tracks are matched greedily by overlap (IoU), and not below `overlap_min`. A track is tried both at its
last position and at the position that its motion predicts. At five frames a second, a person who begins to walk
overlaps too little with either, so a second pass matches the rest by kind, with boxes enlarged by REACH.

A track keeps the kind of its first detection. It is confirmed after `frames_min` consecutive frames, which filters out
false detections, and is dropped once it has not been seen for `gone_ns`, so that it may be occluded for a moment. Ids
count upwards and are not reused. This module does no I/O.

The camera must be fixed. An object whose motion changes by more than its own width between two frames gets a new id.
Objects beyond TRACKS_MAX are not tracked.

Sources: SORT (Bewley et al. 2016), with a simpler motion model; larger boxes as in C-BIoU (Yang et al. 2023).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.sensors.camera.geometry.overlaps import KEPT_MAX, overlaps

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    from flockmq_agent.sensors.camera.detection.detections import Box, Detection

__all__ = ["TRACKS_MAX", "Track", "Tracker"]

TRACKS_MAX: Final = 2 * KEPT_MAX
"""Enough for all detections of two frames that have nothing in common."""
REACH: Final = 0.4
"""Margin added to each side of a box, as a fraction of its size. Boxes up to their own width apart then match, but the
boxes of cars parked side by side do not."""
NEWEST_SHARE: Final = 0.5
"""Weight of the newest motion in the moving average: boxes jitter, but people also turn. An estimate."""


@dataclass(slots=True)
class Track:
    """A tracked object."""

    id: str
    kind: str
    box: Box
    """The object's last bounding box."""
    seen_ns: int
    """When the object was last detected."""
    frames: int = 1
    """Consecutive frames with a detection; counted only until the track is confirmed."""
    confirmed: bool = False
    """Whether the track has been detected in enough consecutive frames to be reported."""
    missed: bool = False
    """Whether the last frame had no detection of it. An unconfirmed track survives one such frame."""
    motion: tuple[float, float] | None = None
    """Velocity (down, right) per nanosecond; None until the second detection."""

    def move(self, box: Box, now_ns: int) -> None:
        """Record a new position, and update the velocity."""
        passed_ns = now_ns - self.seen_ns
        if passed_ns > 0:
            moved = [
                (box[side] + box[side + 2] - self.box[side] - self.box[side + 2]) / 2 / passed_ns
                for side in (0, 1)
            ]
            before = self.motion or moved
            down, right = (
                old + NEWEST_SHARE * (new - old) for old, new in zip(before, moved, strict=True)
            )
            self.motion = (down, right)
        self.box, self.seen_ns = box, now_ns

    def expected(self, now_ns: int) -> Box:
        """Return the box that the velocity predicts for `now_ns`."""
        down, right = (speed * (now_ns - self.seen_ns) for speed in self.motion or (0.0, 0.0))
        top, left, bottom, far = self.box
        return top + down, left + right, bottom + down, far + right


class Tracker:
    """Tracks the objects in one camera's frames.

    Args:
        overlap_min: Minimum intersection over union of a track and its next detection.
        frames_min: Consecutive frames until a track is confirmed.
        gone_ns: Time without a detection until a track is dropped.
    """

    def __init__(self, overlap_min: float, frames_min: int, gone_ns: int) -> None:
        self._overlap_min = overlap_min
        self._frames_min = frames_min
        self._gone_ns = gone_ns
        self.tracks: list[Track] = []
        """All tracks, including unconfirmed ones."""
        self._last_id = 0

    def see(self, detections: Sequence[Detection], now_ns: int) -> list[Track]:
        """Process the detections of a frame, the best first, and return the confirmed tracks."""
        known, matched = self.tracks, self._matches(detections, now_ns)
        for number, detection in enumerate(detections):
            track_index = matched.get(number)
            if track_index is None:
                self._add_track(detection, now_ns)
            else:
                track = known[track_index]
                track.move(detection.box, now_ns)
                if not track.confirmed:
                    track.frames = 1 if track.missed else track.frames + 1
        self.tracks = [track for track in self.tracks if self._stays(track, now_ns)]
        for track in self.tracks:
            track.missed = track.seen_ns != now_ns
            track.confirmed = track.confirmed or track.frames >= self._frames_min
        return [track for track in self.tracks if track.confirmed]

    def _matches(self, detections: Sequence[Detection], now_ns: int) -> dict[int, int]:
        """Return, by index of a detection, the index of its track."""
        boxes = np.array([detection.box for detection in detections]).reshape(-1, 4)
        last = np.array([track.box for track in self.tracks]).reshape(-1, 4)
        expected = np.array([track.expected(now_ns) for track in self.tracks]).reshape(-1, 4)
        matched: dict[int, int] = {}
        self._pair(np.maximum(overlaps(boxes, last), overlaps(boxes, expected)), matched)
        if len(matched) < min(len(boxes), len(last)):
            shared = np.maximum(
                overlaps(_larger(boxes), _larger(last)), overlaps(_larger(boxes), _larger(expected))
            )
            kinds = np.array([track.kind for track in self.tracks])
            shared[np.array([detection.kind for detection in detections])[:, None] != kinds] = 0
            self._pair(shared, matched)
        return matched

    def _pair(self, shared: npt.NDArray[np.float64], matched: dict[int, int]) -> None:
        """Match detections (rows) with tracks (columns) that are not matched yet, by their overlap."""
        pairs = np.argwhere(shared >= self._overlap_min)
        taken = set(matched.values())
        for number, track_index in pairs[
            np.argsort(-shared[tuple(pairs.T)], kind="stable")
        ].tolist():
            if number not in matched and track_index not in taken:
                matched[number] = track_index
                taken.add(track_index)

    def _add_track(self, detection: Detection, now_ns: int) -> None:
        if len(self.tracks) < TRACKS_MAX:
            self._last_id += 1
            self.tracks.append(
                Track(f"seen-{self._last_id}", detection.kind, detection.box, now_ns)
            )

    def _stays(self, track: Track, now_ns: int) -> bool:
        if track.confirmed:
            return now_ns - track.seen_ns <= self._gone_ns
        return track.seen_ns == now_ns or not track.missed


def _larger(boxes: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    sides = np.tile(boxes[:, 2:] - boxes[:, :2], 2)
    larger: npt.NDArray[np.float64] = boxes + sides * np.array((-REACH, -REACH, REACH, REACH))
    return larger
