"""The protocol of the three sources of a camera's detection model: a file, a published version, and other devices.

A source only describes its model and runs it. `detector.py` decides what frames, outputs and labels mean.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, TypeVar

from flockmq.features.cameras.detection.model import DetectionModel, ModelDescription

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.resources import ModelUse
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.engine.results import InferenceResult

M = TypeVar("M")

Select: TypeAlias = Callable[[ModelDescription], DetectionModel]
"""Tells the camera which model its frame is for. Raises NoModel if the camera cannot use that model."""

DOCTOR_REMEDY: Final = "run `flockmq doctor`, and see the device's log"
PUBLISH_REMEDY: Final = (
    "publish the detector with `flockmq swarm publish` or `flockmq model publish`"
)


class ModelSource(Protocol):
    """Runs a detection model for a camera."""

    name: str
    """The model's name, or that of its file."""

    @property
    def remedy(self) -> str:
        """What to do while there is no model that the camera can use."""

    def current(self) -> ModelDescription:
        """Describe the model for the next frame.

        Raises:
            NoModel: There is none yet.
            SensorError: There will never be one.
        """

    async def infer(
        self, select: Select, fill: Callable[[InputArray], M]
    ) -> tuple[M, InferenceResult]:
        """Run the model on the pixels that `fill` writes after `select`. The model selected last has answered."""

    def runs_on(self) -> str:
        """Return where the model last ran, for `flockmq status`."""

    def describe_use(self) -> ModelUse:
        """Return the model's name and where it runs, for other devices."""
