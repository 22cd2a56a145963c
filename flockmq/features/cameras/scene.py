"""Turns the detections in a camera's frame into observations.

Detections become tracked objects with an id (`tracking/tracker.py`), and these become sightings with a direction, a
distance (`tracking/lens.py`) and zones (`tracking/regions.py`). One reading counts the objects of each kind, in total
and in each zone, and the crossings of each line since the start, in total and by kind. `junction_reading.py` may add a
second reading.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.junction_reading import ApproachCounter
from flockmq.features.cameras.tracking.regions import Crossing, Regions
from flockmq.features.cameras.tracking.tracker import Tracker
from flockmq_agent.contract.text.names import ID_CHARACTERS_MAX, as_id, shortened
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Observation, Sighting
from flockmq_broker.api.runtime import EvictionPolicy

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.options import Options
    from flockmq.features.cameras.tracking.lens import Lens
    from flockmq.features.cameras.tracking.tracker import Track

OBJECTS_NAME: Final = "objects"
"""The name of the reading that counts kinds, for an unnamed camera."""
KINDS_MAX: Final = 100
"""Maximum kinds that a reading counts; COCO has 80. With more classes, kinds that are no longer seen are evicted."""


class FrameBoxes(NamedTuple):
    """The detections of a frame, with the options and the calibration that were in force."""

    captured_ns: int
    detections: Sequence[Detection]
    aspect: float
    options: Options
    floor: FloorView | None


class Scene:
    """The tracked objects, zone counts and line crossings of one camera.

    Args:
        options: The keys of `[sensor]`.
    """

    def __init__(self, options: Options) -> None:
        self._options = options
        self._tracker = Tracker(
            options.overlap_min,
            options.frames_min,
            options.gone_ms * 1_000_000,
            lost_ns=options.lost_ms * 1_000_000,
            score_min=options.score_min,
        )
        self._regions = Regions(options.zones, options.lines)
        self._approaches = ApproachCounter()
        self.crossed: Counter[tuple[str, int]] = Counter()
        """The number of crossings since the start, by (line, direction)."""
        self._crossed_by_kind: Counter[Crossing] = Counter()
        """The number of crossings for each kind of object. The model's classes limit its size."""
        self._counted_kinds: tuple[str, ...] = ()
        """Kinds that readings always count."""
        self._kinds: EvictionPolicy = EvictionPolicy(KINDS_MAX)
        """The kinds that readings count, including kinds that were seen earlier."""
        self._frames = 0
        self.floor: FloorView | None = None
        self.newest: FrameBoxes | None = None
        self.objects: list[Track] = []
        """The confirmed objects, including lost ones: these stay obstacles until they are gone, but do not count."""
        self.always_counts = False
        """Whether to count kinds whatever the options say, since each version of the detector has its own format."""
        self.targets: Collection[str] = ()
        """The remembered classes, if the camera is on a robot."""
        self.name = ""
        """The name of the sensor in device.toml; empty if it has none."""

    def configure(self, options: Options) -> None:
        """Take another geometry. Objects keep their ids, and lines their counts."""
        self._options, self.floor = options, None
        self._regions.redraw(options.zones, options.lines)

    def see(
        self,
        detections: Sequence[Detection],
        lens: Lens,
        captured_ns: int,
        aspect: float,
        pixels: tuple[int, int] | None = None,
    ) -> list[Observation]:
        """Return the observations of a frame.

        The first frames yield none if they have detections, since objects cannot be confirmed yet.

        Args:
            detections: The model's detections, the best first. Those below `score_min` only continue tracks.
            lens: The camera's geometry.
            captured_ns: When the frame was captured.
            aspect: Aspect ratio (width / height) of the camera's frames.
            pixels: Width and height of a frame in the detector's input, if they are known.
        """
        tracks = self.objects = self._tracker.see(detections, captured_ns)
        crossed = self._regions.see(self._tracker.tracks, captured_ns)
        self.crossed.update((line, direction) for line, direction, _ in crossed)
        self._crossed_by_kind.update(crossed)
        if self._options.is_placed and (self.floor is None or self.floor.shape != (aspect, pixels)):
            self.floor = FloorView(self._options, aspect, pixels, self.targets)
        self.newest = FrameBoxes(captured_ns, detections, aspect, self._options, self.floor)
        scan = self.floor.scan(detections, tracks, self._counted_kinds) if self.floor else None
        sightings = tuple(self._sighting(track, lens) for track in tracks)
        self._approaches.track(self._tracker.tracks, lens, aspect)
        self._frames += 1
        strong = [
            detection for detection in detections if detection.score >= self._options.score_min
        ]
        is_starting = strong and self._frames < self._options.frames_min
        if is_starting and self._counts_kinds and self.floor is None:
            return []
        counted = [track for track in tracks if not track.lost]
        readings: dict[str, Any] = {}
        if self._counts_kinds and not is_starting:
            readings[SENSOR_NAME if self.name else OBJECTS_NAME] = self._count(counted, captured_ns)
        readings |= self._approaches.readings(self.name, strong, counted, lens, captured_ns)
        observations = [
            Observation(captured_ns, reading, name=name) for name, reading in readings.items()
        ] or [Observation(captured_ns, None)]
        observations[0] = observations[0]._replace(
            sightings=sightings, counts=tuple(self._increments(crossed)), floor=scan
        )
        return observations

    @property
    def is_settled(self) -> bool:
        """Whether the last frame left no doubt: it clearly showed every tracked object, and all are confirmed."""
        return all(
            track.confirmed and not track.missed and track.strong_ns == track.seen_ns
            for track in self._tracker.tracks
        )

    def _increments(self, crossed: Iterable[Crossing]) -> Iterator[tuple[str, int]]:
        """Yield the increments of the fleet's counters: `entry`, and `entry-person` for a kind that `kinds` names."""
        for line, direction, kind in crossed:
            yield line, direction
            of_kind = shortened(f"{line}-{as_id(kind)}", ID_CHARACTERS_MAX)
            if kind in self._counted_kinds and as_id(kind) and of_kind not in self._options.lines:
                yield of_kind, direction

    def _sighting(self, track: Track, lens: Lens) -> Sighting:
        top, left, bottom, right = (round(min(max(float(edge), 0.0), 1.0), 3) for edge in track.box)
        x_m, y_m = self.floor.place(track.kind, track.box) if self.floor else (None, None)
        return Sighting(
            track.id,
            track.kind,
            lens.approach(track.box),
            lens.distance_m(track.kind, track.box),
            x_m,
            y_m,
            zones=self._regions.zones_of(track),
            score=round(min(float(track.score), 1.0), 2),
            box=(left, top, right, bottom),
            box_velocity=(round(track.velocity[0], 3), round(track.velocity[1], 3)),
        )

    @property
    def _counts_kinds(self) -> bool:
        """Whether to publish the reading that counts kinds. Settings from earlier releases do not gain it."""
        options = self._options
        return self.always_counts or bool(
            self.name
            or options.zones
            or options.lines
            or options.is_placed
            or options.format != "ssd"
        )

    def _count(self, tracks: Iterable[Track], captured_ns: int) -> dict[str, Any]:
        """Return the reading with the number of objects of each kind."""
        counts = Counter(track.kind for track in tracks)
        for kind in (*self._counted_kinds, *counts):
            self._kinds.use(kind, captured_ns)
        reading: dict[str, Any] = {kind: counts[kind] for kind in self._kinds}
        if self._options.zones:
            reading["zones"] = {
                zone: {kind: inside[kind] for kind in self._kinds}
                for zone, inside in self._regions.counts(tracks).items()
            }
        if self._options.lines:
            reading["lines"] = {
                line: {"in": self.crossed[line, 1], "out": self.crossed[line, -1]}
                for line in self._options.lines
            }
            crossed = self._crossed_by_kind
            reading["crossings"] = {
                line: {
                    kind: {
                        "in": crossed[Crossing(line, 1, kind)],
                        "out": crossed[Crossing(line, -1, kind)],
                    }
                    for kind in self._kinds
                }
                for line in self._options.lines
            }
        return reading

    def want(self, kinds: Iterable[str]) -> None:
        """Count these kinds even if none is in sight."""
        self._counted_kinds = tuple(sorted(kinds)[:KINDS_MAX])

    def keep_field(self, reading: str, field: str) -> None:
        """Count the kind in a field such as `dog`, `zones.gate.dog` or `crossings.gate.dog.in` from now on."""
        kind = field.split(".", 2)[-1] if field.startswith(("zones.", "crossings.")) else field
        if field.startswith("crossings."):
            kind = kind.rpartition(".")[0]
        if reading == (self.name or OBJECTS_NAME) and kind and not kind.startswith("lines."):
            self._kinds.use(kind, time.monotonic_ns())
