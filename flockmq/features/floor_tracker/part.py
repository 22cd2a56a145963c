"""The part through which the sensors reach the tracker. Its modules are imported only once a sensor needs them."""

# ruff: noqa: D102 - `TracksObjects` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.parts.base import Part
from flockmq_agent.sensors.floor.part import FloorPart
from flockmq_agent.sensors.tracker_interface import TracksObjects

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from flockmq.features.floor_tracker.observer import FloorObserver
    from flockmq.features.floor_tracker.scans import ScanSensor
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.sensors.capabilities import MayBeUnplaced


class TrackerPart(Part, TracksObjects):
    """Creates the observers of one device."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self._poses = context.parts.require(FloorPart).poses

    def observer(self, name: str, ttl_ms: int, reject: Callable[[str, str], None]) -> FloorObserver:
        from flockmq.features.floor_tracker.observer import FloorObserver  # noqa: PLC0415 - most sensors measure no places

        return FloorObserver(self._context, name, ttl_ms, self._poses, reject)

    def scan_sensor(self, *, is_expected: bool) -> ScanSensor:
        from flockmq.features.floor_tracker.scans import ScanSensor  # noqa: PLC0415 - few devices get scans

        return ScanSensor(self._context.config.floor or FloorConfig(), is_expected=is_expected)

    def watch_unplaced(
        self, cameras: Mapping[str, MayBeUnplaced]
    ) -> Callable[[], Iterator[ProblemFinding]]:
        from flockmq.features.floor_tracker.unplaced_cameras import UnplacedCameras  # noqa: PLC0415 - it loads the model's inputs

        return UnplacedCameras(cameras, self._context.config).problems
