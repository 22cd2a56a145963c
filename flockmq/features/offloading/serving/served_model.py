"""Serves one model or stage to local and remote callers, one inference at a time."""

from __future__ import annotations

import asyncio
import platform
import time
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from flockmq.features.offloading.scheduling.latency_estimate import LatencyEstimate
from flockmq.features.offloading.serving.answer_cache import AnswerCache
from flockmq.features.offloading.serving.worker_queue import (
    QueueDeadlineError,
    WorkerQueue,
    WorkerQueueFullError,
)
from flockmq.features.offloading.wire.jpeg import decode_jpeg, load_codec
from flockmq.features.offloading.wire.messages import (
    DelegatedDecision,
    Failure,
    InferenceAnswer,
    StageReport,
    StreamStep,
)
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq.features.offloading.wire.tensors import (
    InvalidTensorError,
    PackedTensor,
    WireTensorInfo,
)
from flockmq_agent.contract.messages import Offer
from flockmq_agent.core.interfaces.backend import InferenceError, OutputNotFinite
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import InputRefused, ModelInfo, WorkerLost
from flockmq_agent.engine.runtimes.onnx import GPU
from flockmq_agent.engine.tensors.outputs import split_outputs
from flockmq_agent.models.manifest import NOT_SHARED, needs_of, status_name

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator, Mapping

    from flockmq.features.offloading.serving.stage_inputs import StageInputs
    from flockmq_agent.core.interfaces.backend import Array, InputArray
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import InferenceResult
    from flockmq_agent.inference.result_topic import ResultTopic
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest

    Infer: TypeAlias = Callable[[], Coroutine[Any, Any, tuple[None, InferenceResult]]]
    """Runs one inference."""


class _TimedInference(NamedTuple):
    """An inference result, and its duration including the IPC with the worker process."""

    inference: InferenceResult
    ran_ms: float


class JobRefusedError(Exception):
    """A job could not be answered.

    Args:
        failure: The failure code, as in `InferenceAnswer.failure`.
        reason: A human-readable explanation.
    """

    def __init__(self, failure: Failure, reason: str) -> None:
        super().__init__(f"{failure}: {reason}")
        self.failure = failure
        self.reason = reason

    def answer(self, waiting: int = 0) -> InferenceAnswer:
        """Return the wire answer that reports this failure."""
        return InferenceAnswer(failure=self.failure, reason=self.reason[:500], waiting=waiting)


class ServedModel:
    """A model or stage that this device serves.

    Args:
        device: This device's id.
        model: The model's name.
        stage: The stage's name; empty for the whole model.
        client: Runs the inferences.
        running: Returns the manifest of the version that `client` runs.
        waiting_max: Maximum number of queued requests from other devices.
        shared: Whether other devices may use the model.
        inputs: Fills the further inputs of a last stage.
        results: Publishes the results of a last stage.
    """

    def __init__(
        self,
        device: str,
        model: str,
        stage: str,
        client: FailoverClient,
        running: Callable[[], AcceptedManifest | None],
        waiting_max: int,
        *,
        shared: bool,
        inputs: StageInputs | None = None,
        results: ResultTopic | None = None,
    ) -> None:
        self._inputs = inputs
        self._results = results
        self._answered: ModelInfo | None = None
        """The model that has given the last answer."""
        self._has_published = False
        self.model = model
        self.stage = stage
        self.name = status_name(model, stage)
        self._device = device
        self._client = client
        self._running = running
        self.shared = shared
        self._queue = WorkerQueue(waiting_max)
        self._cache = AnswerCache()
        self._cached_id = ""
        self._next_step: StreamStep | None = None
        """The only request that may continue the state of a streaming model."""
        self._usual = LatencyEstimate(forgets=True)
        self._inferring: asyncio.Task[_TimedInference | JobRefusedError] | None = None
        """The current or most recent inference task."""
        self._has_codec: asyncio.Future[bool] | None = None
        """The loading of the JPEG codec, which begins with the first offer of a model of pictures."""
        self.served = 0
        """Number of answered requests from other devices."""
        self.refused: dict[Failure, int] = {}
        """Number of refused requests from other devices, by failure code."""

    @property
    def manifest(self) -> Manifest | None:
        """The manifest of the running version; None if none runs."""
        accepted = self._running()
        return accepted.manifest if accepted is not None and self._client.in_use else None

    @property
    def interface(self) -> ModelInterface | None:
        """The interface of the running version; None if none runs, or it is not single-tensor."""
        manifest, info = self.manifest, self._client.in_use
        if manifest is None or info is None or not manifest.is_single_tensor:
            return None
        return ModelInterface.of(manifest, info.stated)

    @property
    def id(self) -> str:
        """The id under which devices ask for the running version; empty if none runs."""
        manifest = self.manifest
        return _id(manifest) if manifest is not None else ""

    @property
    def expected_ms(self) -> float:
        """The expected latency of a new request, including queueing."""
        return self._usual.ms(time.monotonic()) * (self._queue.waiting + 1)

    @property
    def waiting(self) -> int:
        """The number of queued and running requests."""
        return self._queue.waiting

    @property
    def runtime(self) -> str:
        """Name of the runtime that runs the model."""
        info = self._client.in_use
        return info.runtime if info is not None else ""

    @property
    def processor(self) -> str:
        """See `FailoverClient.processor`."""
        return self._client.processor

    @property
    def streams(self) -> bool:
        """Whether the running version keeps its state between requests."""
        info = self._client.in_use
        return info is not None and info.streams

    @property
    def why_not(self) -> str:
        """Why the running version is not offered to other devices; empty if it is offered."""
        manifest, info = self.manifest, self._client.in_use
        if manifest is None or info is None:
            return "no version is running"
        if not self.shared:
            return "it is not in models of [share]"
        if not (manifest.is_single_tensor or self.stage):
            return NOT_SHARED
        needs = needs_of(manifest)
        if needs.sensor:
            return "only the device with the sensor runs it"
        if needs.accelerator == "edgetpu" and info.kind is not Kind.EDGETPU:
            return "it needs an Edge TPU, which is not in use"
        if needs.accelerator == "gpu" and GPU not in info.runtime:
            return "it needs a GPU that ONNX Runtime can use"
        return ""

    def offer(self) -> Offer | None:
        """Return this device's offer for the model; None if the model is not offered."""
        manifest = self.manifest
        if manifest is None or self.why_not:
            return None
        takes_jpeg = self._takes_jpeg(manifest)
        if self._has_codec is not None and not self._has_codec.done():
            return None  # callers would begin with tensors, which a slow link delivers too late
        usual_ms = self._usual.ms(time.monotonic())
        return Offer(
            _id(manifest),
            self.name,
            manifest.version,
            usual_ms,
            self._queue.waiting,
            self.streams,
            takes_jpeg,
            platform.machine(),
        )

    def _takes_jpeg(self, manifest: Manifest) -> bool:
        """Return whether callers may send pictures as JPEG, and start loading the codec if they would."""
        if (
            self.stage
            or not manifest.is_single_tensor
            or ModelInterface.of(manifest).layout is None
        ):
            return False
        if self._has_codec is None:
            self._has_codec = asyncio.get_running_loop().run_in_executor(None, load_codec)
        return self._has_codec.done() and self._has_codec.result()

    async def input_from_jpeg(self, data: bytes) -> PackedTensor:
        """Return a JPEG picture as the input of the running version. Raises JobRefusedError."""
        manifest = self.manifest
        if manifest is None or not self._takes_jpeg(manifest):
            raise JobRefusedError("unknown", f"{self.name} accepts no JPEG on {self._device} now")
        interface = ModelInterface.of(manifest)
        layout = interface.layout
        assert layout is not None, "its input is an image"
        try:
            return await asyncio.to_thread(
                lambda: interface.tensor_of(decode_jpeg(data, (layout.height, layout.width)))
            )
        except (InvalidTensorError, InputRefused) as error:
            raise JobRefusedError("invalid", str(error)) from None

    async def run(
        self,
        packed: PackedTensor,
        due_s: float,
        *,
        own: bool,
        caller: str = "",
        stream: StreamStep | None = None,
    ) -> tuple[PackedTensor, StageReport, bool]:
        """Run one inference.

        Args:
            packed: The input.
            due_s: When the answer is due, on the monotonic clock.
            own: Whether the request is this device's own.
            caller: The requester. The cache is partitioned by caller, or one caller could probe the inputs of others.
            stream: The request's position, for a streaming model.

        Returns:
            The output, the timings, and whether the output came from the cache.

        Raises:
            JobRefusedError: The inference cannot run, or cannot finish in time.
        """
        try:
            answer = await self._run(packed, due_s, own=own, caller=caller, stream=stream)
        except JobRefusedError as refusal:
            if not own:
                self.refused[refusal.failure] = self.refused.get(refusal.failure, 0) + 1
            raise
        self.served += not own
        return answer

    def publish(
        self, answer: PackedTensor, version: str, purpose: DelegatedDecision, latency_ms: float
    ) -> None:
        """Publish the answer that this last stage has just given."""
        info, flat = self._answered, answer.values()
        if self._results is None or info is None:
            return
        own_age_ns = self._inputs.state_age_ns() if self._inputs and info.joined else 0
        self._has_published = True
        self._results.publish(
            flat,
            split_outputs(flat, info.outputs),
            info.outputs,
            version=version,
            tick_s=purpose.tick_s,
            horizon_s=purpose.horizon_s,
            latency_ms=latency_ms,
            state_age_ms=max(purpose.state_age_ms, own_age_ns / 1e6),
        )

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield what is wrong with the results of a last stage."""
        if self._has_published and self._results is not None:
            yield from self._results.problems()

    async def run_named(
        self, inputs: Mapping[str, Array], due_s: float
    ) -> tuple[InferenceResult, StageReport]:
        """Run one inference on named inputs, for a program that uses this device.

        Raises:
            JobRefusedError: The inference cannot run, or cannot finish in time.
        """
        manifest = self.manifest
        if manifest is None:
            raise JobRefusedError("unknown", f"{self._device} runs no version of {self.name} now")
        infer = partial(self._client.infer_named, lambda into: into.update(inputs))
        return await self._in_time(infer, manifest, due_s, own=False)

    async def _run(
        self,
        packed: PackedTensor,
        due_s: float,
        *,
        own: bool,
        caller: str,
        stream: StreamStep | None,
    ) -> tuple[PackedTensor, StageReport, bool]:
        manifest = self.manifest
        if manifest is None:
            raise JobRefusedError("unknown", f"{self._device} runs no version of {self.name} now")
        if manifest.is_single_tensor:
            taken, model_output, infer = manifest.inputs[0], manifest.outputs[0], self._infer
        elif self.stage:
            taken, model_output, infer = (
                manifest.stages[0].input,
                manifest.stages[0].output,
                self._infer_joined,
            )
        else:
            raise JobRefusedError("invalid", NOT_SHARED)
        shape, output = taken.shape, WireTensorInfo.of(model_output)
        if packed.form.shape != shape:
            raise JobRefusedError(
                "invalid", f"{self.name} takes a tensor of shape {shape}, not {packed.form.shape}"
            )
        version = _id(manifest)
        key = b"" if manifest.options.joined or self.streams else self._key(packed, version, caller)
        cached = self._cache.get(key) if key else None
        if cached is not None:
            self._answered = self._client.in_use
            step = StageReport(self._device, self.name, manifest.version, 0.0, 0.0, self.runtime)
            return PackedTensor(output, cached), step, True
        run = partial(infer, packed)
        if stream is not None and self.streams:
            run = partial(self._infer_step, stream, run)
        inference, step = await self._in_time(run, manifest, due_s, own=own)
        self._answered = inference.model
        answer = PackedTensor(output, values=inference.output)
        if key and version == self._cached_id:
            self._cache.put(key, answer.data)
        return answer, step, False

    async def _in_time(
        self, infer: Infer, manifest: Manifest, due_s: float, *, own: bool
    ) -> tuple[InferenceResult, StageReport]:
        """Queue for the worker, then run one inference before the deadline. Raises JobRefusedError."""
        queued_s = time.monotonic()
        await self._wait_for_worker(due_s, own=own)
        waited_ms = (time.monotonic() - queued_s) * 1000
        # Cancelling an inference kills the worker, so an inference that has started continues if its caller gives up.
        self._inferring = asyncio.create_task(self._use_worker(infer))
        done, _ = await asyncio.wait({self._inferring}, timeout=max(0.0, due_s - time.monotonic()))
        if not done:
            raise JobRefusedError("late", "the deadline has passed")
        inferred = done.pop().result()
        if isinstance(inferred, JobRefusedError):
            raise inferred
        inference, ran_ms = inferred
        if all(inference.model.sha256 != variant.content.sha256 for variant in manifest.variants):
            raise JobRefusedError("busy", f"the version of {self.name} has just changed; ask again")
        runtime = inference.model.runtime
        return inference, StageReport(
            self._device, self.name, manifest.version, waited_ms, ran_ms, runtime
        )

    def _key(self, packed: PackedTensor, version: str, caller: str) -> bytes:
        """Return the cache key of an input; empty if the cache is disabled."""
        if version != self._cached_id:
            self._cache.clear()
            self._cached_id = version
        return self._cache.key(packed, caller)

    async def _use_worker(self, infer: Infer) -> _TimedInference | JobRefusedError:
        """Run an inference and release the worker. Errors are returned, since the caller may have given up."""
        begun_s = time.monotonic()
        try:
            _, inference = await infer()
        except JobRefusedError as refusal:
            return refusal
        except (
            InputRefused,
            OutputNotFinite,
        ) as error:  # the model's sample gave a finite output, so blame the input
            return JobRefusedError("invalid", error.reason)
        except WorkerLost as error:
            return JobRefusedError("failed", f"the worker of {self.name} {error.reason}")
        except InferenceError as error:
            return JobRefusedError("failed", error.reason)
        finally:
            self._queue.end()
        now_s = time.monotonic()
        ran_ms = (now_s - begun_s) * 1000
        self._usual.add(ran_ms, now_s)
        return _TimedInference(inference, ran_ms)

    async def _wait_for_worker(self, due_s: float, *, own: bool) -> None:
        usual_s = self._usual.ms(time.monotonic()) / 1000
        try:
            await self._queue.take(due_s - usual_s, own=own)
        except WorkerQueueFullError:
            raise JobRefusedError("busy", f"{self._queue.waiting} requests are waiting") from None
        except QueueDeadlineError:
            raise JobRefusedError("late", "the deadline would pass before the answer") from None

    def _infer_step(
        self, step: StreamStep, infer: Infer
    ) -> Coroutine[Any, Any, tuple[None, InferenceResult]]:
        if step.number == 0:
            self._client.stream.restart()
        elif step != self._next_step:
            raise JobRefusedError(
                "busy",
                f"{self.name} keeps the state of one caller at a time, and has lost this caller's; the next request "
                "starts with a new state",
            )
        self._next_step = step.following()
        return infer()

    def _infer(self, packed: PackedTensor) -> Coroutine[Any, Any, tuple[None, InferenceResult]]:
        def fill(into: InputArray) -> None:
            if into.shape != packed.form.shape:
                raise JobRefusedError(
                    "busy", f"the version of {self.name} has just changed; ask again"
                )
            try:
                packed.write(into)
            except InvalidTensorError as error:
                raise InputRefused(str(error)) from None

        return self._client.infer_filled(fill)

    def _infer_joined(
        self, packed: PackedTensor
    ) -> Coroutine[Any, Any, tuple[None, InferenceResult]]:
        def fill(into: Any) -> None:
            first, *joined = into.tensors
            try:
                into[first.name] = packed.values()
            except InvalidTensorError as error:
                raise InputRefused(str(error)) from None
            if joined and self._inputs is not None:
                into.update(self._inputs.values(joined))

        return self._client.infer_named(fill)


def _id(manifest: Manifest) -> str:
    """Return the id under which devices ask for a version: the digest of its first file."""
    return manifest.variants[0].content.sha256
