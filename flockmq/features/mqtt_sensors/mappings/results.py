"""Reads the results of an expression as scans and poses, and converts them to the floor's coordinates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq.features.floor_tracker.scan_placer import EXTENT_M_MAX
from flockmq.features.floor_tracker.scans import scan_of
from flockmq.features.mqtt_sensors.mappings.options import ScanOptions
from flockmq_agent.contract.position_keys import PlacementError, read_frame
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.sensor import FloorScan
from flockmq_agent.sensors.floor.ambiguous_keys import (
    ambiguous_in_pose,
    ambiguous_timestamps,
    items_of,
    spelt_frame,
)
from flockmq_agent.sensors.floor.placement import limited_to, mounted
from flockmq_agent.sensors.floor.poses import PoseReader
from flockmq_agent.sensors.floor.scan_faults import ScanFaults
from flockmq_agent.sensors.floor.sightings import kind_of
from flockmq_agent.world.floor.geometry import from_pose

if TYPE_CHECKING:
    from flockmq.features.mqtt_sensors.mappings.foreign_boxes import BoxPlacer
    from flockmq.features.mqtt_sensors.mappings.options import PositionOptions
    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.core.interfaces.sensor import Observation, Sighting
    from flockmq_agent.sensors.floor.repetitions import Repetitions

EXACT_MAX: Final = 2**53
"""jq rounds numbers from this on, so two such ids could become one."""


class ResultReader:
    """Reads the results of one mapping. The floor's extent is checked later, as for any sensor.

    Attributes:
        frame: The floor's frame.
        view: What a camera covers; nothing for any other source.
        boxes_beyond: How many boxes were too far from a camera's view to be on its floor.
    """

    def __init__(self, options: PositionOptions) -> None:
        self.frame = FloorConfig().frame
        self.view = FloorScan()
        self.boxes_beyond = 0
        self._frames = options.frames
        self._poses = PoseReader(EXTENT_M_MAX)
        self._boxes: BoxPlacer | None = None
        if isinstance(options, ScanOptions) and options.camera is not None:
            from flockmq.features.mqtt_sensors.mappings.foreign_boxes import BoxPlacer  # noqa: PLC0415 - it loads numpy

            self._boxes = BoxPlacer(options.camera)
            self.view = self._boxes.view._replace(detections=None)

    def pose(self, result: object, at_ns: int) -> dict[str, Any]:
        """Return the fields of a pose's reading. Raises PlacementError."""
        if not isinstance(result, dict):
            raise PlacementError(f"jq gives {result!r:.40}; give {{x_m, y_m, heading_rad}}")
        frame = (
            (read_frame(result) or spelt_frame(result, self._frames))
            if self._frames
            else self.frame
        )
        pose, meaning = self._poses.read(result, frame, at_ns)
        if self._frames:
            pose = mounted(self._origin(frame), pose) or pose
        fields: dict[str, Any] = dict(zip(("x_m", "y_m", "heading_rad"), pose, strict=True))
        if meaning.age_ms:
            fields["age_ms"] = meaning.age_ms
        if meaning.timestamp is not None:
            fields["timestamp"] = meaning.timestamp
        # The reader of the pose decides on the ambiguous keys.
        keys = set(ambiguous_in_pose(result, frame, meaning.age_ms))
        ambiguous = {key: value for key, value in items_of(result) if key in keys}
        return ambiguous | ambiguous_timestamps(result) | fields

    def other_frame(self, result: object) -> str:
        """Return the frame that a pose names if it is not on this floor; otherwise nothing."""
        try:
            named = read_frame(result) if isinstance(result, dict) else ""
        except PlacementError:
            return ""
        return "" if named in (self._frames or [self.frame]) else named

    def scan(
        self, result: object, at_ns: int, repetitions: Repetitions | None = None
    ) -> tuple[Observation, str]:
        """Return a scan, and the first thing that is wrong with it.

        Raises:
            PlacementError: The scan as a whole cannot be read.
            RepeatedScanError: It is the same measurement as the one before.
        """
        scan: dict[str, Any] = result if isinstance(result, dict) else {"objects": result}
        if not isinstance(scan.get("objects"), list):
            raise PlacementError(f"jq gives {result!r:.40}; give a list of sightings")
        problems: list[str] = []
        entries, sightings, faults = [], [], ScanFaults(lambda _, why: problems.append(why))
        for entry in scan["objects"]:
            try:
                entries += self._prepared(entry, faults)
            except PlacementError as error:
                faults.unplace(kind_of(entry), error)
        # With `frames`, a result that names no frame must not pass as one in the floor's.
        config = FloorConfig(frame="" if self._frames else self.frame, extent_m=EXTENT_M_MAX)
        observation = scan_of(
            scan | {"objects": entries}, at_ns, config, faults, self._poses, repetitions
        )
        others = {
            (entry["x"], entry["y"]): entry["other_m"]
            for entry in entries
            if self._boxes and isinstance(entry, dict)
        }
        for sighting in observation.sightings or ():
            other_m = others.get((sighting.x_m, sighting.y_m), sighting.other_m)
            try:
                sightings.append(self._moved(sighting._replace(other_m=other_m)))
            except PlacementError as error:
                faults.unplace(sighting.kind, error)
        stated = observation.floor or FloorScan()
        view = faults.optional(self._view_of, stated) or FloorScan()
        floor = faults.added_to(view._replace(unplaced=(), ambiguous=stated.ambiguous))
        return observation._replace(sightings=tuple(sightings), floor=floor), "".join(problems[:1])

    def _prepared(self, entry: object, faults: ScanFaults) -> list[object]:
        """Return an entry with the position of its box, or nothing if the box is beyond the floor."""
        if not isinstance(entry, dict):
            return [entry]
        if isinstance(entry.get("id"), int | float) and abs(entry["id"]) >= EXACT_MAX:
            faults.end_coverage("jq has rounded a long id; convert it with tostring")
            entry = entry | {"id": None}
        if (named := spelt_frame(entry, self._frames)) and not read_frame(entry, "sighting"):
            entry = entry | {"frame": named}
        placed = self._boxes.placed(entry) if self._boxes else entry
        self.boxes_beyond += placed is None
        return [] if placed is None else [placed]

    def _moved(self, sighting: Sighting) -> Sighting:
        if not self._frames or sighting.x_m is None or sighting.y_m is None:
            return sighting
        origin = self._origin(sighting.frame)
        x, y = from_pose(origin, sighting.x_m, sighting.y_m)
        other_m = sighting.other_m and from_pose(origin, *sighting.other_m)
        return sighting._replace(x_m=x, y_m=y, frame=self.frame, other_m=other_m)

    def _view_of(self, scan: FloorScan) -> FloorScan:
        if self._boxes:
            return limited_to(self.view, scan.covers) if scan.covers else self.view
        if not (self._frames and (scan.frame or scan.pose or scan.covers)):
            return scan
        origin = self._origin(scan.frame)
        covers = scan.covers and tuple(from_pose(origin, *point) for point in scan.covers)
        return FloorScan(scan.pose and mounted(origin, scan.pose), covers)

    def _origin(self, frame: str) -> Pose:
        if frame not in self._frames:
            raise PlacementError(
                f"the frame {frame!r:.40} is not in `frames`; add it if it is on this floor"
                if frame
                else "jq gives no frame; it must give one that is listed in `frames`"
            )
        return self._frames[frame]
