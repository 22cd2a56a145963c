"""Routes inference jobs: runs each stage locally or on the remote worker with the lowest expected latency.

A device that receives a request runs the first stage itself, and then routes the next stage as if the request were its
own. A chain of stages therefore needs no global schedule and no session, and the answer returns along the same path. If
a worker refuses or does not answer, the next best worker is tried while time remains.

All stages are identified by digests from one manifest, so an answer never mixes two versions.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flockmq.features.offloading.limits import REFRESH_S, REMOTE_WORKERS_MAX
from flockmq.features.offloading.privacy import PrivacyRefusedError
from flockmq.features.offloading.scheduling.missed_answers import MISSES_MAX, Miss
from flockmq.features.offloading.serving.served_model import JobRefusedError, ServedModel
from flockmq.features.offloading.streams import OpenStreams
from flockmq.features.offloading.wire.messages import (
    SERVICE,
    DelegatedDecision,
    InferenceAnswer,
    InferenceRequest,
    StageReport,
    StreamStep,
)
from flockmq.features.offloading.wire.model_interface import INTERFACE_SERVICE, ModelInterface
from flockmq.features.offloading.wire.tensors import (
    InvalidTensorError,
    PackedTensor,
    join,
    split,
)
from flockmq_broker.api.errors import CallError, CallFailed, CallTimeout, Refused
from flockmq_broker.api.node import UNICAST_LIFETIME_MAX_MS
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.offloading.privacy import Privacy
    from flockmq.features.offloading.scheduling.worker_selection import (
        RemoteWorker,
        RemoteWorkerSelector,
    )
    from flockmq.features.offloading.wire.messages import AnswerKind
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import Request, RpcEndpoint

LATE_MS: Final = 20.0
LATE_FACTOR: Final = 3.0
"""When a request is abandoned, the worker counts as failed if it has been silent for longer than both LATE_MS and
LATE_FACTOR times its expected latency. Both values are estimates."""
UNKNOWN_MS: Final = 1_000.0
"""Assumed latency of a worker that has no measurements yet. The estimate is generous, because a larger model needs
time, and a suspension also affects the worker's other models."""
TRIES_MAX: Final = 3
"""Maximum number of workers that are tried for one stage. By then most deadlines have passed."""


class ModelMismatchError(JobRefusedError):
    """The version that a device runs cannot take a job's input, or its answer could not be used. Another may."""

    def __init__(self, reason: str) -> None:
        super().__init__("unknown", reason)


class JobAdapter(Protocol):
    """Fits a job that names a model to the version that will run it. Both methods raise JobRefusedError."""

    async def for_helper(self, job: InferenceJob, worker: RemoteWorker) -> InferenceJob:
        """Return the job for a remote worker."""

    async def for_this_device(
        self, job: InferenceJob, running: ModelInterface | None
    ) -> InferenceJob:
        """Return the job for the version that this device runs; see `ServedModel.interface`."""


class InferenceJob(NamedTuple):
    """An inference request, as seen by the device that currently handles it."""

    packed: PackedTensor
    due_s: float
    """When the answer is due, on the monotonic clock."""
    captured_s: float
    """When the reading was captured, on the same clock."""
    stages: tuple[str, ...] = ()
    """The ids of the stages that are still to run; empty for the current version of `model`."""
    model: str = ""
    own: bool = True
    """Whether the job is this device's own, and so has priority over requests from other devices."""
    relayed: bool = False
    """Whether another device sent the job. That device has already added any privacy noise that it wants."""
    caller: str = ""
    """The device that sent the job; empty for this device. Cached answers are reused only for the same caller."""
    local_stages: int = 0
    """Number of upcoming stages that must run on this device."""
    purpose: DelegatedDecision | None = None
    output_shape: tuple[int, ...] | None = None
    """The shape of the answer, if it is known."""
    version: str = ""
    """The version that must answer; empty if any will do, or if `stages` fix it."""
    adapter: JobAdapter | None = None
    is_jpeg: bool = False
    """Whether the bytes of `packed` are a JPEG file."""
    stream: StreamStep | None = None
    """For a streaming model: the step that the sender of a relayed job has stated."""

    @property
    def stream_key(self) -> tuple[str, str]:
        """The model and the caller, which together identify a stream of requests to a streaming model."""
        return self.target, self.caller

    @property
    def target(self) -> str:
        """The id of the next stage, or the name of the model."""
        return self.stages[0] if self.stages else self.model


class JobResult(NamedTuple):
    """The result of a job: the output tensor, and a report on each stage."""

    packed: PackedTensor
    steps: tuple[StageReport, ...]
    kind: AnswerKind

    def values(self, shape: tuple[int, ...] | None = None) -> FloatArray:
        """Return the tensor's values as float32.

        Raises:
            JobRefusedError: The tensor does not have the given shape.
        """
        if shape not in {None, self.packed.form.shape}:
            shapes = f"{self.packed.form.shape}, not {shape}"
            raise JobRefusedError(
                "failed", f"{self.steps[-1].device} answered with a tensor of shape {shapes}"
            )
        return self.packed.values()


class JobRunner:
    """Runs this device's jobs, and serves the requests of other devices.

    Args:
        local_device: This device.
        calls: The device's RPC layer.
        world: The device's world, which has the offers of other devices.
        selector: Ranks the remote workers.
        served: The models and stages that this device runs.
        privacy: Adds noise to outgoing tensors; None to send them unchanged.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        calls: RpcEndpoint,
        world: World,
        selector: RemoteWorkerSelector,
        served: Sequence[ServedModel],
        privacy: Privacy | None = None,
    ) -> None:
        self._device = local_device.device
        self._calls = calls
        self._world = world
        self._selector = selector
        self._served = served
        self._privacy = privacy
        self._streams = OpenStreams()
        self.helped: dict[str, int] = {}
        """Number of requests answered, by requesting device."""
        self._refreshed_s = 0.0
        self._round_trips_ms: dict[str, float] = {}
        calls.serve(SERVICE, self._serve, binary=True)
        if served:
            calls.serve(INTERFACE_SERVICE, self._describe, binary=True)

    @property
    def shared(self) -> list[ServedModel]:
        """The models and stages that this device runs for other devices."""
        return [served for served in self._served if served.shared]

    def served(self, id_or_name: str, *, own: bool = True) -> ServedModel | None:
        """Return the local model or stage with an id or name, or None.

        Args:
            id_or_name: The id or the name.
            own: Whether the request is this device's own. Other callers get only what the device shares.
        """
        for model in self._served:
            if id_or_name in {model.id, model.name}:
                return model if own or not model.why_not else None
        return None

    def ranked(
        self, id_or_name: str, size_bytes: int, without: Sequence[str] = ()
    ) -> list[RemoteWorker]:
        """Return the remote workers that offer an id or a name, lowest expected latency first."""
        now_s = time.monotonic()
        self._refresh(now_s)
        return self._selector.ranked(
            id_or_name, size_bytes, now_s, round_trips_ms=self._round_trips_ms, without=without
        )

    def lasting_misses(self) -> list[Miss]:
        """Return the devices and models whose recent answers were all unusable or late."""
        now_s = time.monotonic()
        self._refresh(now_s)
        return self._selector.misses.lasting(now_s, self._version_at)

    def _version_at(self, device: str, name: str) -> str:
        if device != self._device:
            return self._selector.offered_version(device, name)
        served = self.served(name)
        return served.manifest.version if served is not None and served.manifest else ""

    async def run(self, job: InferenceJob) -> JobResult:
        """Run all stages of a job, locally or remotely.

        Raises:
            JobRefusedError: No device produced an answer.
        """
        steps: tuple[StageReport, ...] = ()
        kind: AnswerKind = "full"
        while True:
            served = self.served(job.target, own=job.own)
            if not job.local_stages:
                if served is not None and not served.id:  # no version is loaded yet
                    served = None
                remote = await self._try_remote_workers(job, served)
                if remote is not None:
                    return remote._replace(steps=steps + remote.steps)
            if served is None:
                where = (
                    f"{self._device} does not run" if job.local_stages else "no device answers for"
                )
                raise JobRefusedError("unknown", f"{where} {job.target[:32]}")
            try:
                packed, step, cached = await self._run_here(served, job)
            except JobRefusedError as refusal:
                remote = None
                if refusal.failure == "busy" and not (job.local_stages or served.streams):
                    remote = await self._try_remote_workers(job, None)
                if remote is None:
                    raise
                return remote._replace(steps=steps + remote.steps)
            steps += (step,)
            kind = "cached" if cached else kind
            if len(job.stages) < 2:
                if job.purpose is not None and job.purpose.at == self._device:
                    latency_ms = (time.monotonic() - job.captured_s) * 1000
                    served.publish(packed, step.version, job.purpose, latency_ms)
                return JobResult(packed, steps, kind)
            local_stages = max(0, job.local_stages - 1)
            job = job._replace(
                packed=packed, stages=job.stages[1:], local_stages=local_stages, stream=None
            )

    async def _run_here(
        self, served: ServedModel, job: InferenceJob
    ) -> tuple[PackedTensor, StageReport, bool]:
        """Run one stage on this device. Number a stream's request if it has no number yet."""
        if job.adapter is not None and (manifest := served.manifest) is not None:
            try:
                job = await job.adapter.for_this_device(job, served.interface)
            except JobRefusedError as refusal:
                self._note_miss(self._device, served.name, manifest.version, refusal)
                raise
            self._selector.misses.clear(self._device, served.name)
        is_unnumbered = served.streams and job.stream is None
        with self._streams.step(job.stream_key, self._device, streams=is_unnumbered) as step:
            packed, report, cached = await served.run(
                job.packed, job.due_s, own=job.own, caller=job.caller, stream=job.stream or step
            )
        _check_version(job, report)
        return packed, report, cached

    async def run_remotely(self, job: InferenceJob) -> JobResult:
        """Run a job on remote workers only.

        Raises:
            JobRefusedError: No remote worker answers.
        """
        remote = await self._try_remote_workers(job, None)
        if remote is None:
            raise JobRefusedError("unknown", f"no other device runs {job.target[:32]}")
        return remote

    async def ask(
        self, worker: RemoteWorker, job: InferenceJob, *, alone: bool = True
    ) -> JobResult:
        """Send a job to one remote worker.

        Args:
            worker: The remote worker.
            job: The job.
            alone: Whether there is no alternative worker. If the link breaks, the call is then rerouted, not failed.

        Raises:
            JobRefusedError: The worker refuses, or does not answer in time.
        """
        device, offer = worker.device, worker.offer
        try:
            if job.adapter is not None:
                job = await job.adapter.for_helper(job, worker)
            if self._privacy is not None and not job.relayed:
                _left_ms(job)  # raises if the deadline has passed, before any budget is spent
                job = job._replace(packed=await self._privacy.protect(job.packed))
            with self._streams.step(job.stream_key, device, streams=offer.streams) as step:
                result = await self._send(worker, job, step, alone=alone)
        except PrivacyRefusedError:
            raise
        except JobRefusedError as refusal:
            if refusal.failure != "busy" or alone:  # otherwise it only sheds load to the others
                self._note_miss(device, offer.name, offer.version, refusal)
            raise
        except asyncio.CancelledError:
            late = JobRefusedError("late", "it does not answer before the deadline")
            self._note_miss(device, offer.name, offer.version, late)
            raise
        self._selector.misses.clear(device, offer.name)
        return result

    def _note_miss(self, device: str, name: str, version: str, refusal: JobRefusedError) -> None:
        """Record a request without a usable answer. A mismatch would repeat itself, so it is a problem at once."""
        times = MISSES_MAX if isinstance(refusal, ModelMismatchError) else 1
        reason, is_late = refusal.reason.removeprefix(f"{device}: "), refusal.failure == "late"
        self._selector.misses.add(
            Miss(device, name, version, reason, time.monotonic(), is_late, times)
        )

    async def _send(
        self, worker: RemoteWorker, job: InferenceJob, step: StreamStep | None, *, alone: bool
    ) -> JobResult:
        device, sent_s, left_ms = worker.device, time.monotonic(), _left_ms(job)
        request = InferenceRequest(
            tensor=job.packed.form,
            left_ms=left_ms,
            stages=job.stages,
            model=job.model,
            age_ms=max(0.0, (sent_s - job.captured_s) * 1000),
            purpose=job.purpose,
            stream=step,
            jpeg=job.is_jpeg,
        )
        body = join(request, job.packed.data)
        self._selector.on_request_sent(device)
        try:
            reply = await self._calls.call(
                device,
                SERVICE,
                body,
                timeout=int(left_ms) / 1000,
                binary=True,
                grace_s=0.0,
                repeatable=True,
                reroute=alone,
            )
            answer, data = split(reply, InferenceAnswer)
        except Refused as error:
            self._selector.on_cancelled(device)
            raise JobRefusedError("busy", str(error)) from None
        except CallTimeout:
            self._give_up(worker, sent_s)
            raise JobRefusedError("late", f"{device}: no answer within {left_ms:.0f} ms") from None
        except (CallError, InvalidTensorError) as error:
            if isinstance(error, CallFailed) and error.kind == "busy":
                self._selector.on_refusal(device, 0, time.monotonic())
                raise JobRefusedError("busy", str(error)) from None
            self._selector.on_failure(device, str(error), time.monotonic())
            raise JobRefusedError("unreachable", f"{device}: {error}") from None
        except asyncio.CancelledError:
            self._give_up(worker, sent_s)
            raise
        return self._accept_answer(worker, job, answer, data, time.monotonic() - sent_s)

    def _give_up(self, worker: RemoteWorker, sent_s: float) -> None:
        """Abandon a request. The worker counts as failed only if it had enough time, whatever the deadline was."""
        now_s = time.monotonic()
        took_ms = (now_s - sent_s) * 1000
        expected_ms = worker.expected_ms if worker.is_timed else UNKNOWN_MS
        if took_ms > max(LATE_MS, LATE_FACTOR * expected_ms):
            self._selector.on_failure(worker.device, f"no answer within {took_ms:.0f} ms", now_s)
        else:
            self._selector.on_cancelled(worker.device)

    def _accept_answer(
        self,
        worker: RemoteWorker,
        job: InferenceJob,
        answer: InferenceAnswer,
        data: bytes,
        took_s: float,
    ) -> JobResult:
        """Validate an answer, update the worker's statistics, and return the result.

        Raises:
            JobRefusedError: The answer reports a failure or is invalid.
        """
        device, now_s = worker.device, time.monotonic()
        if answer.tensor is None or not answer.steps:
            if answer.failure in {"busy", "late", "unknown", "unreachable"}:
                self._selector.on_refusal(device, answer.waiting, now_s)
            elif answer.failure == "invalid":
                self._selector.on_cancelled(device)
            else:
                self._selector.on_failure(device, answer.reason or "it sent no answer", now_s)
            raise JobRefusedError(answer.failure or "failed", f"{device}: {answer.reason}")
        try:
            _check_version(job, answer.steps[-1])
            packed = _checked(PackedTensor(answer.tensor, data), job.output_shape)
        except JobRefusedError:
            self._selector.on_cancelled(device)
            raise
        except InvalidTensorError as error:
            self._selector.on_failure(device, str(error), now_s)
            raise JobRefusedError("failed", f"{device}: {error}") from None
        first = answer.steps[0]
        overhead_ms = max(0.0, took_s * 1000 - first.waited_ms - first.ran_ms)
        self._selector.on_answer(device, worker.offer.name, overhead_ms, answer.waiting, now_s)
        return JobResult(packed, answer.steps, answer.kind)

    async def _try_remote_workers(
        self, job: InferenceJob, served: ServedModel | None
    ) -> JobResult | None:
        """Try remote workers in order of expected latency. Return None if the stage should run locally."""
        tried: list[str] = []
        refusal: JobRefusedError | None = None
        at = job.purpose.at if job.purpose is not None and len(job.stages) < 2 else ""
        holder = self._streams.holder(job.stream_key)
        if at == self._device or (holder == self._device and served is not None):
            return None
        if holder:
            return await self._continue_stream(holder, job)
        for _ in range(TRIES_MAX):
            ranked = self.ranked(job.target, job.packed.size_bytes, tried)
            if at:
                ranked = [worker for worker in ranked if worker.device == at]
            worker = self._selector.choose(ranked)
            if worker is None:
                break
            if served is not None and not at and served.expected_ms <= worker.expected_ms:
                return None
            tried.append(worker.device)
            others = served is not None or len(ranked) > 1
            try:
                # If earlier workers were busy, losing this worker fails the job at once, so that the caller can retry
                # them.
                alone = bool(at) or (not others and len(tried) == 1)
                reserving = _with_reserve(job, worker) if others else job
                return await self.ask(worker, reserving, alone=alone)
            except JobRefusedError as error:
                refusal = error
                if error.failure == "invalid":
                    break
        if served is None and refusal is not None:
            # "failed" would make the requester blame this device instead of the next worker.
            if refusal.failure == "failed":
                raise JobRefusedError("unreachable", refusal.reason)
            raise refusal
        return None

    async def _continue_stream(self, holder: str, job: InferenceJob) -> JobResult:
        """Send a job to the device that has its stream's state, and to no other. Raises JobRefusedError."""
        for worker in self.ranked(job.target, job.packed.size_bytes):
            if worker.device == holder:
                return await self.ask(worker, job)
        self._streams.end(job.stream_key)
        raise JobRefusedError(
            "unreachable",
            f"{holder} had the model's state and is gone; the next request starts with a new state",
        )

    def _refresh(self, now_s: float) -> None:
        """Reload the offers and round-trip times from the world, at most once per REFRESH_S."""
        if now_s - self._refreshed_s < REFRESH_S:
            return
        self._refreshed_s = now_s
        world = self._world.snapshot()
        alive = set(world.alive(time.monotonic_ns()))
        self._selector.update(
            (device, received.message)
            for device, received in world.resources.items()
            if received.message.serves and device in alive
        )
        self._round_trips_ms = {
            peer: received.message.rtt_ms
            for (device, peer), received in world.links.items()
            if device == self._device and received.message.rtt_ms is not None
        }

    # Requests of other devices.

    async def _serve(self, call: Request) -> bytes:
        """Serve a request from another device. Failures are returned as answers, not raised."""
        now_s = time.monotonic()
        try:
            request, data = split(call.payload, InferenceRequest)
        except InvalidTensorError as error:
            return join(JobRefusedError("invalid", str(error)).answer())
        if request.purpose is not None:  # the published latency needs current round-trip times
            self._refresh(now_s)
        age_s = (request.age_ms + self._round_trips_ms.get(call.sender, 0.0) / 2) / 1000
        job = InferenceJob(
            PackedTensor(request.tensor, data),
            now_s + request.left_ms / 1000,
            now_s - age_s,
            request.stages,
            request.model,
            own=False,
            relayed=True,
            local_stages=1,
            purpose=request.purpose,
            caller=call.sender,
            stream=request.stream,
        )
        served = self.served(job.target, own=False)
        if served is None:
            reason = f"{self._device} does not run {job.target[:32]}"
            return join(JobRefusedError("unknown", reason).answer())
        try:
            if request.jpeg:
                job = job._replace(packed=await served.input_from_jpeg(data))
            result = await self.run(job)
        except JobRefusedError as refusal:
            return join(refusal.answer(served.waiting))
        store_newest(
            self.helped, call.sender, self.helped.get(call.sender, 0) + 1, REMOTE_WORKERS_MAX
        )
        answer = InferenceAnswer(result.packed.form, result.steps, result.kind, served.waiting)
        return join(answer, result.packed.data)

    def _describe(self, call: Request) -> bytes:
        """Return the interface of the shared model that a request names; empty if there is none."""
        served = self.served(call.payload.decode(errors="replace"), own=False)
        interface = served.interface if served is not None else None
        return b"" if interface is None else interface.encode()


def _check_version(job: InferenceJob, report: StageReport) -> None:
    """Raise JobRefusedError if another version has answered than the one for which the job was prepared."""
    if job.version not in {"", report.version}:
        raise JobRefusedError("busy", f"the version of {report.model} has just changed; ask again")


def _checked(packed: PackedTensor, shape: tuple[int, ...] | None) -> PackedTensor:
    """Validate and return the tensor of a remote answer.

    Raises:
        InvalidTensorError: The tensor cannot be decoded, or does not have the given shape.
    """
    if shape not in {None, packed.form.shape}:
        raise InvalidTensorError(f"the tensor has the shape {packed.form.shape}, not {shape}")
    packed.values()
    return packed


def _with_reserve(job: InferenceJob, worker: RemoteWorker) -> InferenceJob:
    """Return the job with an earlier deadline, leaving time to try another device if this worker is silent."""
    now_s = time.monotonic()
    enough_s = (LATE_MS + LATE_FACTOR * worker.expected_ms) / 1000
    due_s = now_s + max((job.due_s - now_s) / 2, enough_s)
    return job._replace(due_s=min(due_s, job.due_s))


def _left_ms(job: InferenceJob) -> float:
    """Return the time until a job's deadline, capped at the maximum lifetime of a call.

    Raises:
        JobRefusedError: The deadline has passed.
    """
    left_ms = (job.due_s - time.monotonic()) * 1000
    if left_ms < 1:
        raise JobRefusedError("late", "the deadline has passed")
    return min(left_ms, UNICAST_LIFETIME_MAX_MS)
