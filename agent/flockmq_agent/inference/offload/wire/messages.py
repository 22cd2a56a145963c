"""The requests and answers of the service `infer`.

A request names the stages that are still to run, or a model. The device that gets it runs the first one and hands the
rest on, so the answer comes back the same way. A failure is an answer without a tensor.
"""

from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.payloads.base import DurationMs, Id, SensorSecond, Sha256, Version
from flockmq_agent.inference.offload.limits import STAGES_MAX
from flockmq_agent.inference.offload.wire.tensors import Form

__all__ = [
    "SERVICE",
    "Answer",
    "AnswerKind",
    "Failure",
    "InferenceRequest",
    "Purpose",
    "Step",
]

SERVICE: Final = "infer"

AnswerKind: TypeAlias = Literal["full", "student", "cached"]
"""Who answered: the model itself, a smaller one, or an earlier answer to the same input."""
Failure: TypeAlias = Literal["", "unknown", "busy", "late", "invalid", "failed", "unreachable"]
"""Why there is no answer. `unknown`: the device does not run that model or stage. `late`: the deadline passed.
`unreachable`: the device that was to go on failed, or did not answer."""


class Purpose(msgspec.Struct, frozen=True):
    """A decision that another device needs: what that device publishes on `inference/` besides the output."""

    at: Id
    """The device that needs the result, and runs the last stage."""
    tick_s: SensorSecond
    horizon_s: Annotated[float, Meta(ge=0, le=86_400)]
    state_age_ms: DurationMs


class InferenceRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request to infer."""

    tensor: Form
    left_ms: DurationMs
    """Time until the deadline."""
    stages: Annotated[tuple[Sha256, ...], Meta(max_length=STAGES_MAX)] = ()
    """The ids of the stages or of the whole model (`Stage.id`). Empty: the current version of `model`."""
    model: str = ""
    age_ms: DurationMs = 0.0
    """Time since the capture of the reading."""
    purpose: Purpose | None = None


class Step(msgspec.Struct, frozen=True):
    """One part of an answer: who ran it, and how long that took."""

    device: Id
    model: str
    """The model, or `{model}-{stage}`."""
    version: Version
    waited_ms: DurationMs
    ran_ms: DurationMs
    runtime: Annotated[str, Meta(max_length=64)] = ""


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """An answer. Without a tensor it is a failure."""

    tensor: Form | None = None
    steps: Annotated[tuple[Step, ...], Meta(max_length=STAGES_MAX)] = ()
    kind: AnswerKind = "full"
    waiting: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """Requests that wait at the first device."""
    failure: Failure = ""
    reason: Annotated[str, Meta(max_length=500)] = ""
