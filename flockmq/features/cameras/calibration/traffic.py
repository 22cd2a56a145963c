"""Records a camera's boxes and the tracks of other observers, on one clock. This module does no I/O."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.geometry.bodies import BORDER
from flockmq_agent.world.floor.cautious import detected_place

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.cameras.geometry.camera import Array
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq_agent.world.floor.observing import Observing

STEP_S: Final = 0.25
"""The interval at which objects are tabulated. A walker's path is straight for that long."""
GAP_S_MAX: Final = 1.1
"""The longest gap between two detections that is interpolated: that of an observer which scans once a second."""
ROWS_MAX: Final = 100_000
"""Maximum boxes and track positions together, in about 25 MB: two minutes of 160 tracks, five times a second."""
OBJECTS_MAX: Final = 96
"""Maximum objects at one moment, those that move furthest first. The cost of a search grows with their number."""


class Traffic:
    """What a camera and the other observers have seen since `start_ns`."""

    def __init__(self, start_ns: int) -> None:
        self.start_ns = start_ns
        self.boxes: defaultdict[str, list[tuple[float, ...]]] = defaultdict(list)
        """By kind: the time in seconds, top, left, bottom and right of each box that the border does not cut."""
        self.tracks: defaultdict[tuple[str, str, str], list[tuple[float, ...]]] = defaultdict(list)
        """By kind, observer and object: the time, x, y, the covariance, and how much the track counts."""
        self.non_cameras: set[str] = set()
        """The observers that are certainly no cameras, since they state no outline of their own."""
        self._newest_ns: dict[str, int] = {}
        self._rows = 0

    def add_frame(self, at_ns: int, boxes: Iterable[tuple[str, Box]]) -> None:
        """Record the kinds and boxes of a frame, unless it is known."""
        for kind, box in boxes if self._admit("", at_ns) else ():
            if BORDER < box[0] < box[2] < 1 - BORDER and BORDER < box[1] < box[3] < 1 - BORDER:
                self.boxes[kind].append(((at_ns - self.start_ns) / 1e9, *box))
                self._rows += 1

    def add_report(self, observing: Observing) -> None:
        """Record what another observer has detected in a scan, unless it is known."""
        name, report, at_ns = observing.name, observing.report, observing.scanned_ns
        if observing.is_blind or not self._admit(name, at_ns):
            return
        if report.covers is None or report.covers.is_nominal:
            self.non_cameras.add(name)
        for track in report.tracks:
            if not track.age_ms and track.state in {"seen", "doubted"}:
                weight = 1.0 if track.state == "seen" else 0.5
                row = (
                    (at_ns - self.start_ns) / 1e9,
                    *detected_place(track),
                    *track.variance[:3],
                    weight,
                )
                self.tracks[track.kind, name, track.object].append(row)
                self._rows += 1

    def shared_kind(self, among: Iterable[str] = ()) -> str:
        """Return the kind that others follow, and that the camera has seen in the most places; may be empty."""
        kinds = sorted(
            self.boxes.keys() & set(among or self.boxes) & {kind for kind, _, _ in self.tracks}
        )
        return max(
            kinds,
            key=lambda kind: len({(row[2] // 0.05, row[3] // 0.05) for row in self.boxes[kind]}),
            default="",
        )

    def objects(self, kind: str, observer: str = "") -> Array:
        """Return x, y, vx and vy by step and object, as one observer knows them or all do. NaN fills the rows."""
        steps = np.arange(
            0, (max(self._newest_ns.values()) - self.start_ns) / 1e9 + 2 * STEP_S, STEP_S
        )
        by_object = defaultdict(list)
        for (its_kind, name, object_id), rows in self.tracks.items():
            if its_kind == kind and observer in {"", name} and len(rows) > 1:
                by_object[object_id].append(np.array(rows))
        table, counts = np.full((len(steps), OBJECTS_MAX, 4), np.nan), np.zeros(len(steps), int)
        for tracks in sorted(
            by_object.values(), key=lambda track: -np.ptp(track[0][:, 1:3], axis=0).max()
        ):
            places, weights = _fused(tracks, steps)
            (at,) = np.nonzero((weights >= (0.5 if observer else 1)) & (counts < OBJECTS_MAX))
            if len(at) > 1:
                table[at, counts[at]] = np.hstack(
                    [places[at], np.gradient(places[at], steps[at], axis=0)]
                )
                counts[at] += 1
        return table[:, : counts.max(initial=1)]

    def _admit(self, source: str, at_ns: int) -> bool:
        """Return whether a source's scan is new and has room, and remember its time if so."""
        if self._rows >= ROWS_MAX or at_ns <= self._newest_ns.get(source, self.start_ns - 1):
            return False
        self._newest_ns[source] = at_ns
        return True


def _fused(tracks: list[Array], steps: Array) -> tuple[Array, Array]:
    """Return the weighted mean of an object's tracks at each step, and how much they count there together."""
    sums = np.zeros((6, len(steps)))
    for track in tracks:
        times, *columns = track.T
        x, y, xx, xy, yy, weight = (np.interp(steps, times, column) for column in columns)
        is_known = (
            np.diff(times, prepend=-np.inf, append=np.inf)[np.searchsorted(times, steps)]
            <= GAP_S_MAX
        )
        a, b, c = np.array([yy, -xy, xx]) / (xx * yy - xy * xy)
        sums += is_known * np.array([a, b, c, a * x + b * y, b * x + c * y, weight])
    a, b, c, x, y, weights = sums
    return (np.array([c * x - b * y, a * y - b * x]) / np.maximum(a * c - b * b, 1e-12)).T, weights
