"""What a device wants to know, and the rule that it answers itself if no other device does in time."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Protocol

import numpy as np

from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.inference.engine.results import InferenceResult, Provenance
from flockmq_agent.inference.offload.limits import MARGIN_MS
from flockmq_agent.inference.offload.runner import Job
from flockmq_agent.inference.offload.serving.served_model import Refusal
from flockmq_agent.inference.offload.wire.tensors import Form, Packed
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.engine.results import ModelInfo
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.offload.runner import Result
    from flockmq_agent.inference.offload.wire.messages import Purpose

__all__ = ["Plan", "Question", "answer_in_time", "own_begins_s"]

logger = get_logger(__name__)


class Question:
    """One input, for which an answer is wanted.

    Args:
        manifest: The manifest of the version that this device runs.
        info: Its model.
        values: The input, float32.
        own: Runs the device's own model on it.
        own_ms: How long that usually takes.
        captured_s: When the reading was captured, on the monotonic clock.
        due_s: When the answer is due.
        purpose: What another device publishes if it decides.
    """

    def __init__(
        self,
        manifest: Manifest,
        info: ModelInfo,
        values: FloatArray,
        own: Callable[[], Coroutine[None, None, InferenceResult]],
        own_ms: float,
        captured_s: float,
        due_s: float,
        purpose: Purpose | None = None,
    ) -> None:
        self.manifest = manifest
        self.info = info
        self.values = values
        self._run_own = own
        self._own: asyncio.Future[InferenceResult] | None = None
        self.own_ms = own_ms
        self.captured_s = captured_s
        self.due_s = due_s
        self.purpose = purpose

    @property
    def size_bytes(self) -> int:
        """The size of the input as it travels."""
        return self.values.size * np.dtype(self.manifest.inputs[0].dtype).itemsize

    def own(self) -> asyncio.Future[InferenceResult]:
        """Return the answer of this device's own model, which runs once however often it is needed."""
        if self._own is None:
            self._own = asyncio.ensure_future(self._run_own())
            self._own.add_done_callback(_log_defect)
        return self._own

    def job(self, *stages: str, model: str = "") -> Job:
        """Return the request for some stages, or for the current version of another model."""
        form = Form.of(self.manifest.inputs[0])
        packed = Packed(form, values=self.values)
        job = Job(packed, self.due_s, self.captured_s, stages, model, purpose=self.purpose)
        return job._replace(output_shape=self.info.output.shape) if stages else job

    def result(self, answered: Result) -> InferenceResult:
        """Return the answer of another device as a result.

        Raises:
            Refusal: It has another shape than the answers of this device's model.
        """
        output = answered.values(self.info.output.shape)
        last = answered.steps[-1]
        published = self.purpose is not None and last.device == self.purpose.at
        provenance = Provenance(last.device, last.version, answered.kind, published)
        ran_ns = int(sum(step.ran_ms for step in answered.steps) * 1e6)
        return InferenceResult(output, ran_ns, self.info, provenance)


class Plan(Protocol):
    """A way to answer questions."""

    async def answer(self, question: Question) -> InferenceResult:
        """Return an answer by the deadline, from this device if from nobody else.

        Raises:
            InferenceError: There is none.
        """


def own_begins_s(question: Question) -> float:
    """Return when this device's own model must begin if nobody else has answered.

    One that is too slow for the deadline begins there. Earlier it would run for every question, mostly in vain.
    """
    if time.monotonic() + question.own_ms / 1000 > question.due_s:
        return question.due_s
    return question.due_s - (question.own_ms + MARGIN_MS) / 1000


async def answer_in_time(
    question: Question, asking: Coroutine[None, None, InferenceResult]
) -> InferenceResult:
    """Return the answer of other devices, or this device's own if they fail or take too long.

    Args:
        question: The question.
        asking: Asks them.

    Raises:
        InferenceError: This device's own model failed, too.
    """
    others = asyncio.ensure_future(asking)
    others.add_done_callback(_log_defect)
    if not question.own_ms:
        question.own()  # nobody knows yet when it must begin
    try:
        left_s = own_begins_s(question) - time.monotonic()
        await asyncio.wait({others}, timeout=max(0.0, left_s))
        if not _answered(others):
            waiting = {question.own(), others}
            while waiting and not _answered(others) and not _answered(question.own()):
                _, waiting = await asyncio.wait(waiting, return_when="FIRST_COMPLETED")
        return others.result() if _answered(others) else question.own().result()
    finally:
        others.cancel()


def _answered(task: asyncio.Future[InferenceResult]) -> bool:
    """Return whether a task has a result."""
    return task.done() and not task.cancelled() and task.exception() is None


def _log_defect(task: asyncio.Future[InferenceResult]) -> None:
    """Log an unexpected error. Expected ones may not matter, since others can answer."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, Refusal | InferenceError):
        logger.error("an inference failed unexpectedly", exc_info=error)
