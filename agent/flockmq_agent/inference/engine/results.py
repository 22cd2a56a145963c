"""Results, descriptions, counts and errors of the inference client.

All of them are immutable. The receiver owns the arrays.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, NamedTuple

from flockmq_agent.core.interfaces.backend import Array, FloatArray, InferenceError, TensorInfo
from flockmq_agent.inference.engine.model_kinds import Kind

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = [
    "Busy",
    "ClientStatistics",
    "InferenceResult",
    "InputIncomplete",
    "InputRefused",
    "ModelInfo",
    "NoModel",
    "Provenance",
    "WorkerLost",
]


class NoModel(InferenceError):
    """An inference was requested before a model was loaded."""


class Busy(InferenceError):
    """More than `callers_waiting_max` callers are waiting."""


class InputRefused(InferenceError):
    """The input has the wrong shape or type, or contains NaN or infinity. Nothing was run."""


class InputIncomplete(InputRefused):
    """Some of the input has yet to come, such as the first readings of a window."""


class ModelInfo(NamedTuple):
    """A loaded model: SHA-256 of its file in hex, its size and its tensors.

    `input` and `output` describe the values of all inputs and of all outputs, each in a row. `kind` is the kind of its
    file, `runtime` the runtime that runs it. A model that is not `plain` has several tensors, other numbers than
    float32, or outputs of any length.
    """

    sha256: str
    model_bytes: int
    input: TensorInfo
    output: TensorInfo
    kind: Kind = Kind.TFLITE
    runtime: str = ""
    inputs: tuple[TensorInfo, ...] = ()
    outputs: tuple[TensorInfo, ...] = ()
    plain: bool = True

    @property
    def takes_text(self) -> bool:
        """Whether an input is text, which has no place in a row of values."""
        return not self.plain and any(tensor.is_text for tensor in self.inputs)


class WorkerLost(InferenceError):
    """The worker ended, was killed, or could not be started. `reason` is how."""


class Provenance(NamedTuple):
    """Who answered a request that went to other devices.

    `device` ran the last part, with `version` of its model; `kind` is `full`, `student` or `cached`. `published` tells
    that it has published the decision, too.
    """

    device: str
    version: str
    kind: Literal["full", "student", "cached"]
    published: bool = False


class InferenceResult(NamedTuple):
    """The result of one inference. The caller may keep its arrays.

    `output` is float32 of the model's output shape: the values of all outputs in a row, of a batch the first row's.
    `invoke_ns` is the time inside the worker, with quantisation; `model` is this device's model. `provenance` is None
    if that model ran. `arrays` has the outputs by name, unless there is only `output`.
    """

    output: FloatArray
    invoke_ns: int
    model: ModelInfo
    provenance: Provenance | None = None
    arrays: Mapping[str, Array] | None = None

    @property
    def outputs(self) -> Mapping[str, Array]:
        """All outputs by name, with their own types."""
        if self.arrays is not None:
            return self.arrays
        return {self.model.output.name or "output": self.output}


@dataclass(frozen=True, slots=True)
class ClientStatistics:
    """Counts since the client was created.

    Attributes:
        inferences: Successful inferences.
        inferences_failed: Inferences that failed in the runtime or were lost with the worker.
        models_loaded: Accepted models, without reloads after a restart.
        models_rejected: Rejected models.
        workers_lost: Workers that died, hung or were killed after a cancelled request.
        workers_started: Started workers, including the first.
        worker_pid: Process id of the current worker; None if there is none.
        runtime: The runtime in use; empty before the first start.
        last_loss: Why the last worker was lost; empty if none was.
    """

    inferences: int
    inferences_failed: int
    models_loaded: int
    models_rejected: int
    workers_lost: int
    workers_started: int
    worker_pid: int | None
    runtime: str
    last_loss: str
