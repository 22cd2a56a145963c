"""Multi-object tracker: follows objects from frame to frame, so that each keeps one id. This module does no I/O.

Each track predicts its box (`motion.py`). A detection can continue a track if it overlaps the predicted box or the last
one by `overlap_min`; boxes of one kind are enlarged by REACH for that. Of these pairs, the most likely set is chosen
for all objects at once.

A detection below `score_min` is weak. It can only continue a confirmed track that found no other detection, which
keeps the id and the motion of an object that is partly hidden.

A track is confirmed after `frames_min` consecutive frames, which filters out false detections. Once it has had no
strong detection for `lost_ns`, it is lost: it should not be counted, but can be found again. After `gone_ns` it is
dropped. Its kind is a vote of its recent detections. Ids count upwards and are not reused.

The camera must be fixed. An object whose motion changes by more than its own width between two frames gets a new id.
Appearance is not used, so objects that meet may swap their ids. Objects beyond TRACKS_MAX are not tracked.

Sources: SORT (Bewley et al. 2016); weak detections as in ByteTrack (Zhang et al. 2022); larger boxes as in C-BIoU (Yang
et al. 2023).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.geometry.overlaps import SURVIVORS_MAX, overlaps
from flockmq.features.cameras.tracking.motion import BoxMotion
from flockmq.features.tracking.assignment import assign

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    import numpy.typing as npt

    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.geometry.overlaps import Box

TRACKS_MAX: Final = 2 * SURVIVORS_MAX
"""Enough for all detections of two frames that have nothing in common."""
REACH: Final = 0.4
"""Margin added to each side of a box, as a fraction of its size. Boxes up to their own width apart then match, but the
boxes of cars parked side by side do not."""
WEAK_FRACTION: Final = 0.6
"""The least score of a weak detection, as a fraction of `score_min`. Lower scores are mostly false, and their many
boxes take time to decode. An estimate."""
WEAK_OVERLAP_MIN: Final = 0.5
"""Minimum overlap of a weak detection with the predicted box, as in ByteTrack."""
UNMATCHED_COST: Final = 30.0
"""The cost of a detection that continues no track: that of a box which is five to six deviations off."""
MISMATCH_COST: Final = 4.0
"""Added for a track that is unconfirmed, and for one of another kind: as much as two deviations. An estimate."""
VOTE_DECAY: Final = 0.9
"""The factor by which the votes for a kind decay at each further detection, so that about the last ten decide."""
VOTE_MIN: Final = 0.01
"""Smaller votes are forgotten, which limits the kinds that a track remembers."""
MAJORITY: Final = 2.0
"""A kind takes over with so many times the votes, so that a van does not flicker between car and truck."""


@dataclass(slots=True)
class Track:
    """A tracked object."""

    id: str
    kind: str
    box: Box
    """The box of the last detection."""
    seen_ns: int
    """When the object was last detected."""
    frames: int = 1
    """Consecutive frames with a detection."""
    score: float = 1.0
    """The score of the last detection."""
    confirmed: bool = False
    """Whether the track has been detected in enough consecutive frames to be reported."""
    missed: bool = False
    """Whether the last frame had no detection of it. An unconfirmed track survives one such frame."""
    lost: bool = False
    """Whether its last strong detection is too old for it to be counted."""
    strong_ns: int = field(init=False)
    """When the object last had a strong detection."""
    motion: BoxMotion = field(init=False)
    _votes: dict[str, float] = field(init=False)

    def __post_init__(self) -> None:
        """Start from the first detection."""
        self.strong_ns = self.seen_ns
        self.motion = BoxMotion(self.box, self.seen_ns)
        self._votes = {self.kind: self.score}

    @property
    def velocity(self) -> tuple[float, float]:
        """The velocity of the box's centre to the right and downwards, in fractions of the image per second."""
        return self.motion.velocity

    def follow(self, detection: Detection, now_ns: int) -> None:
        """Continue the track with a detection."""
        self.box, self.score, self.seen_ns = detection.box, detection.score, now_ns
        self.frames = 1 if self.missed else self.frames + 1
        self.motion.update(detection.box)
        votes = {kind: VOTE_DECAY * vote for kind, vote in self._votes.items() if vote >= VOTE_MIN}
        votes[detection.kind] = votes.get(detection.kind, 0.0) + detection.score
        if votes[detection.kind] > MAJORITY * votes.get(self.kind, 0.0):
            self.kind = detection.kind
        self._votes = votes


class Tracker:
    """Tracks the objects in one camera's frames.

    Args:
        overlap_min: Minimum intersection over union of a track and its next detection.
        frames_min: Consecutive frames until a track is confirmed.
        gone_ns: Time without a strong detection until a track is dropped.
        lost_ns: Time without a strong detection until a track is lost.
        score_min: Minimum score of a strong detection.
    """

    def __init__(
        self,
        overlap_min: float,
        frames_min: int,
        gone_ns: int,
        *,
        lost_ns: int = 0,
        score_min: float = 0.0,
    ) -> None:
        self._overlap_min = overlap_min
        self._frames_min = frames_min
        self._gone_ns = gone_ns
        self._lost_ns = lost_ns
        self._score_min = score_min
        self.tracks: list[Track] = []
        """All tracks, including unconfirmed ones."""
        self._last_id = 0

    def see(self, detections: Sequence[Detection], now_ns: int) -> list[Track]:
        """Process the detections of a frame, the best first, and return the confirmed tracks, including lost ones."""
        for track in self.tracks:
            track.motion.predict(now_ns)
        strong = [detection for detection in detections if detection.score >= self._score_min]
        matched = _match(strong, self.tracks, self._near)
        for number, detection in enumerate(strong):
            if number in matched:
                matched[number].follow(detection, now_ns)
                matched[number].strong_ns = now_ns
            else:
                self._add_track(detection, now_ns)

        weak = [detection for detection in detections if detection.score < self._score_min]
        waiting = [t for t in self.tracks if t.confirmed and not t.missed and t.seen_ns != now_ns]
        for number, track in _match(weak, waiting, _as_predicted).items():
            track.follow(weak[number], now_ns)

        self.tracks = [track for track in self.tracks if self._stays(track, now_ns)]
        for track in self.tracks:
            track.missed = track.seen_ns != now_ns
            track.lost = now_ns - track.strong_ns > self._lost_ns
            track.confirmed = track.confirmed or track.frames >= self._frames_min
        return [track for track in self.tracks if track.confirmed]

    def _near(
        self, detections: Sequence[Detection], tracks: Sequence[Track]
    ) -> npt.NDArray[np.bool_]:
        """Return which strong detections (rows) can continue which tracks (columns)."""
        boxes = np.array([detection.box for detection in detections])
        kinds = np.array([detection.kind for detection in detections])
        same_kind = kinds[:, None] == np.array([track.kind for track in tracks])
        near: npt.NDArray[np.bool_] = np.zeros(same_kind.shape, np.bool_)
        for places in np.array([[t.box for t in tracks], [t.motion.box for t in tracks]]):
            near |= overlaps(boxes, places) >= self._overlap_min
            near |= same_kind & (overlaps(_larger(boxes), _larger(places)) >= self._overlap_min)
        return near

    def _add_track(self, detection: Detection, now_ns: int) -> None:
        if len(self.tracks) < TRACKS_MAX:
            self._last_id += 1
            kind, score, box = detection
            self.tracks.append(Track(f"seen-{self._last_id}", kind, box, now_ns, score=score))

    def _stays(self, track: Track, now_ns: int) -> bool:
        if track.confirmed:
            return now_ns - track.strong_ns <= self._gone_ns
        return track.seen_ns == now_ns or not track.missed


def _match(
    detections: Sequence[Detection],
    tracks: Sequence[Track],
    gate: Callable[[Sequence[Detection], Sequence[Track]], npt.NDArray[np.bool_]],
) -> dict[int, Track]:
    """Return the most likely of the pairs that `gate` allows, as the track for the index of each detection."""
    if not detections or not tracks:
        return {}
    options: list[list[tuple[float, int]]] = [[] for _ in detections]
    for row, column in np.argwhere(gate(detections, tracks)).tolist():
        detection, track = detections[row], tracks[column]
        mismatches = (not track.confirmed) + (track.kind != detection.kind)
        options[row].append((track.motion.cost(detection.box) + MISMATCH_COST * mismatches, column))
    return {row: tracks[column] for row, column in assign(options, UNMATCHED_COST).items()}


def _as_predicted(
    detections: Sequence[Detection], tracks: Sequence[Track]
) -> npt.NDArray[np.bool_]:
    """Return which weak detections (rows) can continue which tracks (columns)."""
    shared = overlaps(
        [detection.box for detection in detections], [track.motion.box for track in tracks]
    )
    return shared >= WEAK_OVERLAP_MIN


def _larger(boxes: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    sides = np.tile(boxes[:, 2:] - boxes[:, :2], 2)
    larger: npt.NDArray[np.float64] = boxes + sides * np.array((-REACH, -REACH, REACH, REACH))
    return larger
