"""One model input that other devices are asked to answer."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import numpy as np

from flockmq.features.offloading.runner import InferenceJob
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.results import InferenceResult, Provenance
from flockmq_agent.engine.tensors.outputs import split_outputs
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from flockmq.features.offloading.runner import JobResult
    from flockmq.features.offloading.wire.messages import DelegatedDecision
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.tensors.picture_tensor import PictureAtSize
    from flockmq_agent.models.manifest import Manifest


logger = get_logger(__name__)


class OffloadQuery:
    """One model input that needs an answer by a deadline.

    Args:
        manifest: The manifest of the version that this device runs.
        info: Description of that version's model.
        values: The input, as float32.
        own: Runs the device's own model on the input.
        own_ms: Typical run time of the device's own model.
        captured_s: When the reading was captured, on the monotonic clock.
        due_s: The deadline, on the same clock.
        purpose: Set if another device is to publish the decision.
        picture: The picture behind the input; None if the input is not known to be one.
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
        purpose: DelegatedDecision | None = None,
        picture: PictureAtSize | None = None,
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
        self.picture = picture

    @property
    def size_bytes(self) -> int:
        """The size of the input on the wire."""
        return self.values.size * np.dtype(self.manifest.inputs[0].dtype).itemsize

    def own(self) -> asyncio.Future[InferenceResult]:
        """Start the device's own model unless it was already started, and return the future of its result."""
        if self._own is None:
            self._own = asyncio.ensure_future(self._run_own())
            self._own.add_done_callback(_log_defect)
        return self._own

    def job(self, *stages: str, model: str = "") -> InferenceJob:
        """Return a job for the given stages, or for the current version of another model."""
        manifest = self.manifest
        form = WireTensorInfo.of(
            manifest.inputs[0] if manifest.is_single_tensor else manifest.stages[0].input
        )
        packed = PackedTensor(form, values=self.values)
        job = InferenceJob(packed, self.due_s, self.captured_s, stages, model, purpose=self.purpose)
        return job._replace(output_shape=self.info.output.shape) if stages else job

    def result(self, job_result: JobResult) -> InferenceResult:
        """Convert a job's result to an `InferenceResult`.

        Raises:
            JobRefusedError: The output's shape differs from that of this device's model.
        """
        output = job_result.values(self.info.output.shape)
        last = job_result.steps[-1]
        published = self.purpose is not None and last.device == self.purpose.at
        provenance = Provenance(last.device, last.version, job_result.kind, published)
        ran_ns = int(sum(step.ran_ms for step in job_result.steps) * 1e6)
        arrays = None if self.info.is_single_tensor else split_outputs(output, self.info.outputs)
        return InferenceResult(output, ran_ns, self.info, provenance, arrays)


def _log_defect(task: asyncio.Future[InferenceResult]) -> None:
    """Log a task's unexpected exception. Expected errors are ignored, since another source may still answer."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, JobRefusedError | InferenceError):
        logger.error("an inference failed unexpectedly", exc_info=error)
