"""The interface through which programs and sensors run the fleet's models. `features/offloading/` implements it."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray


class Answered(NamedTuple):
    """The answer of a model."""

    output: FloatArray
    device: str
    """The device that ran the model."""


class FleetModels(Protocol):
    """The models that devices share."""

    async def infer(self, name: str, values: npt.ArrayLike, *, deadline_ms: float) -> Answered:
        """Run a model on the device that answers soonest. Raises NoAnswer."""


class HasFleetModels(Protocol):
    """The inference part of a device with `[ask]` or `[share]`."""

    fleet_models: FleetModels
