"""Data types of the inference client: results, model descriptions, statistics and errors.

The records are immutable. The receiver of a result owns its arrays.
"""

from __future__ import annotations

from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Literal, NamedTuple

from flockmq_agent.core.interfaces.backend import (
    Array,
    FloatArray,
    InferenceError,
    StateKind,
    TensorInfo,
)
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.stated_classes import NOTHING_STATED, StatedClasses

if TYPE_CHECKING:
    from collections.abc import Mapping


class NoModel(InferenceError):
    """An inference was requested before a model was loaded."""


class Busy(InferenceError):
    """More than `callers_waiting_max` callers are waiting."""


class InputRefused(InferenceError):
    """The input has the wrong shape or type, or contains NaN or infinity. Nothing was run."""


class InputMissing(InputRefused):
    """A value of the input has not arrived, or is no longer current. That says nothing about whether the model fits."""


class InputIncomplete(InputMissing):
    """The input is not complete yet, for example because a sliding window is still filling."""


class Withheld(InputRefused):
    """The robot may not move, so the reading gives no result. Nothing is wrong with the model or its input."""


class TooLate(InputRefused):
    """The reading was older than its deadline when the model could run."""


class StateTooOld(InputRefused):
    """The state of other devices was older than allowed."""


class ModelInfo(NamedTuple):
    """A loaded model: the SHA-256 of its file in hex, its size and its tensors.

    `input` and `output` describe the flattened inputs and outputs. `kind` is the file format, and `runtime` names the
    runtime that runs the model. A model that is not single-tensor has several inputs or outputs, types other than
    float32, or outputs of dynamic length.
    """

    sha256: str
    model_bytes: int
    input: TensorInfo
    output: TensorInfo
    kind: Kind = Kind.TFLITE
    runtime: str = ""
    inputs: tuple[TensorInfo, ...] = ()
    outputs: tuple[TensorInfo, ...] = ()
    is_single_tensor: bool = True
    state: StateKind = StateKind.NONE
    joined: tuple[str, ...] = ()
    """The inputs of a split model that are filled by the device that runs its last stage."""
    stated: StatedClasses = NOTHING_STATED
    """What the file of a detector states about its classes."""
    feeds_back: bool = False
    """See `Backend.feeds_back`."""

    @property
    def streams(self) -> bool:
        """Whether each inference continues the last one, so that the model needs every reading."""
        return self.state is StateKind.KEPT

    def without_joined(self) -> ModelInfo:
        """Return this description without the inputs that the device running a split model's last stage fills."""
        if not self.joined:
            return self
        inputs = tuple(tensor for tensor in self.inputs if tensor.name not in self.joined)
        return self._replace(input=inputs[0], inputs=inputs)

    @property
    def takes_text(self) -> bool:
        """Whether the model has a text input, which a flattened array cannot hold."""
        return not self.is_single_tensor and any(tensor.is_text for tensor in self.inputs)


class Stream:
    """A sequence of inferences across which a model keeps its recurrent state. The state stays in the worker.

    Each inference gives the stream and its client the same new token, `mark`. If their tokens differ, the worker does
    not hold this stream's state, and the model starts from its initial state.
    """

    def __init__(self) -> None:
        self.mark = object()
        """Identifies the sequence since its last restart."""
        self.peeks = False
        """Whether the next inference only reads the state."""

    def restart(self) -> None:
        """Let the next inference begin from the model's initial state."""
        self.mark, self.peeks = object(), False


class WorkerLost(InferenceError):
    """The worker exited, was killed, or could not be started. `reason` says which."""


class Provenance(NamedTuple):
    """The source of the answer to an offloaded request.

    `device` ran the last stage, with `version` of its model. `kind` is `full`, `student` or `cached`. `published` is
    true if that device has already published the decision. `further_classes` has the scores of the classes that a
    teacher or the experts know, and this device's model lacks.
    """

    device: str
    version: str
    kind: Literal["full", "student", "cached"]
    published: bool = False
    further_classes: Mapping[str, float] = MappingProxyType({})


class InferenceResult(NamedTuple):
    """The result of one inference. The caller may keep its arrays.

    `output` is float32 with the model's output shape: the flattened outputs, or for a batch those of the first row.
    `invoke_ns` is the time inside the worker, including quantisation. `model` is this device's model, and `provenance`
    is None if that model produced the result. `arrays` has the outputs by name, or is None if there is only `output`.
    """

    output: FloatArray
    invoke_ns: int
    model: ModelInfo
    provenance: Provenance | None = None
    arrays: Mapping[str, Array] | None = None

    @property
    def outputs(self) -> Mapping[str, Array]:
        """All outputs by name, each in its original type."""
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
