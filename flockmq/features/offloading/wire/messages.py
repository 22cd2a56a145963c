"""Wire messages of the `infer` service: requests and answers.

A request names either the remaining stages or a model. The receiving device runs the first stage and forwards the rest,
so the answer returns along the same path. A failure is an answer without a tensor.
"""

from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from flockmq.features.offloading.limits import STAGES_MAX
from flockmq.features.offloading.wire.tensors import WireTensorInfo
from flockmq_agent.contract.payloads.base import DurationMs, Id, SensorSecond, Sha256, Version

SERVICE: Final = "infer"

AnswerKind: TypeAlias = Literal["full", "student", "cached"]
"""The source of an answer: the full model, a smaller student model, or the cache."""
Failure: TypeAlias = Literal["", "unknown", "busy", "late", "invalid", "failed", "unreachable"]
"""Why a request failed. `unknown`: the device does not run that model or stage. `late`: the deadline passed.
`unreachable`: the device for the next stage failed or did not answer."""


class DelegatedDecision(msgspec.Struct, frozen=True):
    """Asks another device to publish the decision; holds the fields of the `inference/` message besides the output."""

    at: Id
    """The device that needs the result. It runs the last stage and publishes the decision."""
    tick_s: SensorSecond
    horizon_s: Annotated[float, Meta(ge=0, le=86_400)]
    state_age_ms: DurationMs


class StreamStep(msgspec.Struct, frozen=True):
    """The position of a request among its caller's requests to a streaming model (`streams.py`)."""

    id: Annotated[str, Meta(max_length=64)]
    number: Annotated[int, Meta(ge=0)]

    def following(self) -> "StreamStep":
        """Return the position of the next request."""
        return StreamStep(self.id, self.number + 1)


class InferenceRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Header of an inference request; the input tensor follows it."""

    tensor: WireTensorInfo
    left_ms: DurationMs
    """Time until the deadline."""
    stages: Annotated[tuple[Sha256, ...], Meta(max_length=STAGES_MAX)] = ()
    """The ids of the stages or of the whole model (`Stage.id`). If empty, the current version of `model` runs."""
    model: str = ""
    age_ms: DurationMs = 0.0
    """Time since the capture of the reading."""
    purpose: DelegatedDecision | None = None
    stream: StreamStep | None = None
    jpeg: bool = False
    """Whether a JPEG file follows in place of the tensor, which then describes its RGB pixels. See `Offer.jpeg`."""


class StageReport(msgspec.Struct, frozen=True):
    """Report on one stage of an answer: the device that ran it, and its timings."""

    device: Id
    model: str
    """The model, or `{model}-{stage}`."""
    version: Version
    waited_ms: DurationMs
    ran_ms: DurationMs
    runtime: Annotated[str, Meta(max_length=64)] = ""


class InferenceAnswer(msgspec.Struct, frozen=True, omit_defaults=True):
    """Header of an answer; the output tensor follows it. An answer without a tensor reports a failure."""

    tensor: WireTensorInfo | None = None
    steps: Annotated[tuple[StageReport, ...], Meta(max_length=STAGES_MAX)] = ()
    kind: AnswerKind = "full"
    waiting: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """Queue length at the device that ran the first stage."""
    failure: Failure = ""
    reason: Annotated[str, Meta(max_length=500)] = ""
