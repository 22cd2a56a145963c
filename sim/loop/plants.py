"""Known bugs that can be injected into the closed loop, and that the judge must find."""

from __future__ import annotations

from typing import Any, Final

from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from sim.faults.plants import PlantedBug

__all__ = ["PLANTS"]


def _returns(value: object) -> Any:
    return lambda _: lambda *_, **__: value


PLANTS: Final = {
    "no-body": PlantedBug(
        "a robot's pose is no object for the others",
        "none", PoseReporter, "_tracks", _returns(()), seed=1,
    ),
}  # fmt: skip
