"""The interface for *joined* inputs: those that the device with a split model's last stage fills from its own world.

`local/stage_inputs.py` implements it.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.engine.results import ModelInfo
from flockmq_agent.world.values.paths import ValuePath


class JoinedInputs(Protocol):
    """The values that this device adds to a stage."""

    paths: Sequence[ValuePath]

    def describe_misfit(self, tensors: Sequence[TensorInfo]) -> str:
        """Return why the settings cannot fill these inputs; empty if they can."""

    def values(self, tensors: Sequence[TensorInfo]) -> dict[str, Any]:
        """Return the present values of some inputs, by name. Raises InputRefused."""

    def state_age_ns(self) -> int:
        """Return the age of the oldest of those values."""

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the last request has found no usable values."""


def describe_misfit(inputs: JoinedInputs | None, stage: ModelInfo) -> str:
    """Return why a device cannot fill the further inputs of a stage; empty if it can."""
    if not stage.joined:
        return ""
    if inputs is None:
        return f"the stage takes {', '.join(stage.joined)} from this device; add inputs.{stage.joined[0]} to [share]"
    return inputs.describe_misfit(stage.inputs[1:])
