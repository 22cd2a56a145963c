"""Notices a camera that detects what the model reads from the map, but cannot put it there. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.local.floor_needs import floor_needs

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.sensors.capabilities import MayBeUnplaced

NAMED_MAX: Final = 3
"""The kinds that a message names."""


class UnplacedCameras:
    """The cameras of a device with a model. A setting may place them, and a new detector may change their kinds."""

    def __init__(self, cameras: Mapping[str, MayBeUnplaced], config: Config) -> None:
        self._cameras = {name or UNNAMED: camera for name, camera in cameras.items()}
        self._needs = floor_needs(config)
        self._floor = config.floor or FloorConfig()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each camera whose objects the model misses."""
        for name, camera in self._cameras.items() if self._needs else ():
            renames = self._floor.observers.get(name, ObserverConfig()).renames
            kinds = {renames.get(kind, kind) for kind in map(kind_name, camera.unplaced_kinds())}
            missed = sorted(
                {kind for need in self._needs for kind in kinds & (need.kinds or kinds)}
            )
            if missed:
                named = ", ".join(missed[:NAMED_MAX]) + " and more" * (len(missed) > NAMED_MAX)
                measures = (
                    "height_m, tilt_deg and view_deg, or " if self._floor.pose_reading else ""
                )
                yield ProblemFinding(
                    "calibration", f"the model does not get what the camera {name} sees",
                    f"the camera detects {named}, but has no calibration that puts objects on the map",
                    f"give it {measures}floor points in device.toml", about=name,
                )  # fmt: skip
