"""Runs requests to infer: each stage where it is done soonest, and the rest from there.

A device that gets a request runs the first stage itself, and then decides about the next one as if it were its own. So
a chain of stages needs no plan and no session, and the answer comes back the way it went. A device that refuses or does
not answer is replaced by the next best while there is time.

All stages are named by the digests in one manifest, so an answer never mixes two versions.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.messages import Inference
from flockmq_agent.inference.engine.tensors.outputs import published_outputs
from flockmq_agent.inference.offload.limits import HELPERS_MAX, REFRESH_S
from flockmq_agent.inference.offload.serving.served_model import Refusal, ServedModel
from flockmq_agent.inference.offload.wire.messages import (
    SERVICE,
    Answer,
    InferenceRequest,
    Purpose,
    Step,
)
from flockmq_agent.inference.offload.wire.tensors import Packed, TensorInvalid, join, split
from flockmq_broker.base.errors import CallError, CallFailed, CallTimeout, Refused
from flockmq_broker.mesh.limits import UNICAST_LIFETIME_MAX_MS
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.offload.privacy import Privacy
    from flockmq_agent.inference.offload.scheduling.remote_workers import Helper, Helpers
    from flockmq_agent.inference.offload.wire.messages import AnswerKind
    from flockmq_agent.world.reducer import World
    from flockmq_broker.services.rpc.calls import Calls, Request

__all__ = ["Job", "Result", "Runner"]

LATE_MS: Final = 20.0
LATE_FACTOR: Final = 3.0
"""A device that has not answered after so long, and so many times the expected time, when the answer is no longer
needed, counts as failed. Guess."""
UNKNOWN_MS: Final = 1_000.0
"""How long an inference may take of which the device does not know it yet. A larger model needs some time, and the
device is also left alone with its other models. Guess."""
TRIES_MAX: Final = 3
"""Devices that are asked for one stage. By then most deadlines have passed."""


class Job(NamedTuple):
    """A request, as the device sees it that has it now."""

    packed: Packed
    due_s: float
    """When the answer is due, on the monotonic clock."""
    captured_s: float
    """When the reading was captured, on the same clock."""
    stages: tuple[str, ...] = ()
    """The ids of the stages that are still to run; empty for the current version of `model`."""
    model: str = ""
    own: bool = True
    """Whether it comes before the requests of others."""
    relayed: bool = False
    """Whether another device has sent it, and has protected it if it wanted."""
    caller: str = ""
    """The device that has sent it; empty if it was this one. Earlier answers are only for the same caller."""
    here: int = 0
    """How many of the next stages must run on this device."""
    purpose: Purpose | None = None
    output_shape: tuple[int, ...] | None = None
    """The shape of the answer, if `stages` fix it."""

    @property
    def wanted(self) -> str:
        """What is to run next: an id, or the name of a model."""
        return self.stages[0] if self.stages else self.model


class Result(NamedTuple):
    """An answer with its tensor."""

    packed: Packed
    steps: tuple[Step, ...]
    kind: AnswerKind

    def values(self, shape: tuple[int, ...] | None = None) -> FloatArray:
        """Return the tensor's values as float32.

        Raises:
            Refusal: The tensor does not have the given shape.
        """
        if shape not in {None, self.packed.form.shape}:
            shapes = f"{self.packed.form.shape}, not {shape}"
            raise Refusal(
                "failed", f"{self.steps[-1].device} answered with a tensor of shape {shapes}"
            )
        return self.packed.values()


class Runner:
    """Runs the requests of one device, and those that it gets.

    Args:
        here: This device.
        calls: Its calls.
        world: Its world, for the offers of the other devices.
        helpers: Knows them.
        served: What this device runs itself.
        privacy: Protects what this device sends; None to send it as it is.
    """

    def __init__(
        self,
        here: LocalDevice,
        calls: Calls,
        world: World,
        helpers: Helpers,
        served: Sequence[ServedModel],
        privacy: Privacy | None = None,
    ) -> None:
        self._here = here
        self._device = here.device
        self._calls = calls
        self._world = world
        self._helpers = helpers
        self._served = served
        self._privacy = privacy
        self.helped: dict[str, int] = {}
        """Requests that were answered, by the device that asked."""
        self._refreshed_s = 0.0
        self._round_trips_ms: dict[str, float] = {}
        calls.serve(SERVICE, self._serve, binary=True)

    @property
    def shared(self) -> list[ServedModel]:
        """What this device runs for others."""
        return [served for served in self._served if served.shared]

    def served(self, wanted: str, *, own: bool = True) -> ServedModel | None:
        """Return what this device runs under an id or a name, or None.

        Args:
            wanted: The id or the name.
            own: Whether it is for the device itself; others get only what it shares.
        """
        for each in self._served:
            if wanted in {each.id, each.name}:
                return each if own or not each.why_not else None
        return None

    def ranked(self, wanted: str, size_bytes: int, without: Sequence[str] = ()) -> list[Helper]:
        """Return the other devices that offer an id or a name, soonest answer first."""
        now_s = time.monotonic()
        self._refresh(now_s)
        return self._helpers.ranked(
            wanted, size_bytes, now_s, round_trips_ms=self._round_trips_ms, without=without
        )

    async def run(self, job: Job) -> Result:
        """Run all stages of a request, here or elsewhere.

        Raises:
            Refusal: There is no answer.
        """
        steps: tuple[Step, ...] = ()
        kind: AnswerKind = "full"
        while True:
            served = self.served(job.wanted, own=job.own)
            if not job.here:
                if served is not None and not served.id:  # it runs no version yet
                    served = None
                found = await self._ask_others(job, served)
                if found is not None:
                    return found._replace(steps=steps + found.steps)
            if served is None:
                where = f"{self._device} does not run" if job.here else "no device answers for"
                raise Refusal("unknown", f"{where} {job.wanted[:32]}")
            try:
                packed, step, cached = await served.run(
                    job.packed, job.due_s, own=job.own, caller=job.caller
                )
            except Refusal as refusal:
                found = None
                if refusal.failure == "busy" and not job.here:
                    found = await self._ask_others(job, None)
                if found is None:
                    raise
                return found._replace(steps=steps + found.steps)
            steps += (step,)
            kind = "cached" if cached else kind
            if len(job.stages) < 2:
                if job.purpose is not None and job.purpose.at == self._device:
                    self._publish(job, job.purpose, served.model, packed, step)
                return Result(packed, steps, kind)
            here = max(0, job.here - 1)
            job = job._replace(packed=packed, stages=job.stages[1:], here=here)

    async def run_elsewhere(self, job: Job) -> Result:
        """Run a request on other devices only.

        Raises:
            Refusal: None of them answers.
        """
        found = await self._ask_others(job, None)
        if found is None:
            raise Refusal("unknown", f"no other device runs {job.wanted[:32]}")
        return found

    async def ask(self, helper: Helper, job: Job, *, alone: bool = True) -> Result:
        """Ask another device to run a request.

        Args:
            helper: The device.
            job: The request.
            alone: Whether no other one can be asked if this one is lost.

        Raises:
            Refusal: It refuses, or does not answer in time.
        """
        if self._privacy is not None and not job.relayed:
            _left_ms(job)  # a late request spends no budget
            job = job._replace(packed=await self._privacy.protect(job.packed))
        device, asked_s, left_ms = helper.device, time.monotonic(), _left_ms(job)
        request = InferenceRequest(
            tensor=job.packed.form,
            left_ms=left_ms,
            stages=job.stages,
            model=job.model,
            age_ms=max(0.0, (asked_s - job.captured_s) * 1000),
            purpose=job.purpose,
        )
        body = join(request, job.packed.data)
        self._helpers.on_asked(device)
        try:
            reply = await self._calls.call(
                device,
                SERVICE,
                body,
                deadline_ms=int(left_ms),
                binary=True,
                grace_s=0.0,
                repeatable=True,
                reroute=alone,
            )
            answer, data = split(reply, Answer)
        except Refused as error:
            self._helpers.on_cancelled(device)
            raise Refusal("busy", str(error)) from None
        except CallTimeout:
            self._give_up(helper, asked_s)
            raise Refusal("late", f"{device}: no answer within {left_ms:.0f} ms") from None
        except (CallError, TensorInvalid) as error:
            if isinstance(error, CallFailed) and error.kind == "busy":
                self._helpers.on_refusal(device, 0, time.monotonic())
                raise Refusal("busy", str(error)) from None
            self._helpers.on_failure(device, str(error), time.monotonic())
            raise Refusal("unreachable", f"{device}: {error}") from None
        except asyncio.CancelledError:
            self._give_up(helper, asked_s)
            raise
        return self._take(helper, job, answer, data, time.monotonic() - asked_s)

    def _give_up(self, helper: Helper, asked_s: float) -> None:
        """Wait no longer for an answer. The device has failed if it had enough time, whatever the deadline was."""
        now_s = time.monotonic()
        took_ms = (now_s - asked_s) * 1000
        expected_ms = helper.expected_ms if helper.is_timed else UNKNOWN_MS
        if took_ms > max(LATE_MS, LATE_FACTOR * expected_ms):
            self._helpers.on_failure(helper.device, f"no answer within {took_ms:.0f} ms", now_s)
        else:
            self._helpers.on_cancelled(helper.device)

    def _take(self, helper: Helper, job: Job, answer: Answer, data: bytes, took_s: float) -> Result:
        """Return the result in an answer, and learn from it.

        Raises:
            Refusal: It is none.
        """
        device, now_s = helper.device, time.monotonic()
        if answer.tensor is None or not answer.steps:
            if answer.failure in {"busy", "late", "unknown", "unreachable"}:
                self._helpers.on_refusal(device, answer.waiting, now_s)
            elif answer.failure == "invalid":
                self._helpers.on_cancelled(device)
            else:
                self._helpers.on_failure(device, answer.reason or "it sent no answer", now_s)
            raise Refusal(answer.failure or "failed", f"{device}: {answer.reason}")
        try:
            packed = _checked(Packed(answer.tensor, data), job.output_shape)
        except TensorInvalid as error:
            self._helpers.on_failure(device, str(error), now_s)
            raise Refusal("failed", f"{device}: {error}") from None
        first = answer.steps[0]
        overhead_ms = max(0.0, took_s * 1000 - first.waited_ms - first.ran_ms)
        self._helpers.on_answer(device, helper.offer.name, overhead_ms, answer.waiting, now_s)
        return Result(packed, answer.steps, answer.kind)

    async def _ask_others(self, job: Job, served: ServedModel | None) -> Result | None:
        """Ask the device that answers soonest, then the next. Return None if this one should run the stage."""
        tried: list[str] = []
        refusal: Refusal | None = None
        at = job.purpose.at if job.purpose is not None and len(job.stages) < 2 else ""
        if at == self._device:
            return None
        for _ in range(TRIES_MAX):
            ranked = self.ranked(job.wanted, job.packed.size_bytes, tried)
            if at:
                ranked = [helper for helper in ranked if helper.device == at]
            helper = self._helpers.choose(ranked)
            if helper is None:
                break
            if served is not None and not at and served.expected_ms <= helper.expected_ms:
                return None
            tried.append(helper.device)
            others = served is not None or len(ranked) > 1
            try:
                # After others were busy, the request fails at once if this one is lost: the caller may try them again.
                alone = bool(at) or (not others and len(tried) == 1)
                reserving = _with_reserve(job, helper) if others else job
                return await self.ask(helper, reserving, alone=alone)
            except Refusal as error:
                refusal = error
                if error.failure == "invalid":
                    break
        if served is None and refusal is not None:
            if refusal.failure == "failed":  # there, not here, as the sender would think
                raise Refusal("unreachable", refusal.reason)
            raise refusal
        return None

    def _refresh(self, now_s: float) -> None:
        """Read what the other devices offer, and how far they are, if that was long ago."""
        if now_s - self._refreshed_s < REFRESH_S:
            return
        self._refreshed_s = now_s
        world = self._world.snapshot()
        alive = set(world.alive(time.monotonic_ns()))
        self._helpers.update(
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
        """Answer a request of another device. A failure is an answer, too."""
        now_s = time.monotonic()
        try:
            request, data = split(call.payload, InferenceRequest)
        except TensorInvalid as error:
            return join(Refusal("invalid", str(error)).answer())
        if request.purpose is not None:  # its latency is published
            self._refresh(now_s)
        age_s = (request.age_ms + self._round_trips_ms.get(call.sender, 0.0) / 2) / 1000
        job = Job(
            Packed(request.tensor, data),
            now_s + request.left_ms / 1000,
            now_s - age_s,
            request.stages,
            request.model,
            own=False,
            relayed=True,
            here=1,
            purpose=request.purpose,
            caller=call.sender,
        )
        served = self.served(job.wanted, own=False)
        if served is None:
            reason = f"{self._device} does not run {job.wanted[:32]}"
            return join(Refusal("unknown", reason).answer())
        try:
            result = await self.run(job)
        except Refusal as refusal:
            return join(refusal.answer(served.waiting))
        if call.sender not in self.helped and len(self.helped) >= HELPERS_MAX:
            self.helped.pop(next(iter(self.helped)))
        self.helped[call.sender] = self.helped.get(call.sender, 0) + 1
        answer = Answer(result.packed.form, result.steps, result.kind, served.waiting)
        return join(answer, result.packed.data)

    def _publish(self, job: Job, purpose: Purpose, name: str, packed: Packed, step: Step) -> None:
        """Publish the decision, as the device that runs the last stage and needs it."""
        message = Inference(
            name=name,
            version=step.version,
            tick_s=purpose.tick_s,
            horizon_s=purpose.horizon_s,
            forecast=published_outputs(packed.values()),
            latency_ms=(time.monotonic() - job.captured_s) * 1000,
            state_age_ms=purpose.state_age_ms,
            at_ms=self._here.now_ms(),
        )
        topic = topic_names.inference_topic(site=self._here.site, device=self._device, name=name)
        self._here.publish(topic, message)


def _checked(packed: Packed, shape: tuple[int, ...] | None) -> Packed:
    """Return the tensor of another device's answer.

    Raises:
        TensorInvalid: It cannot be read, or does not have the given shape.
    """
    if shape not in {None, packed.form.shape}:
        raise TensorInvalid(f"a tensor of shape {packed.form.shape}, not {shape}")
    packed.values()
    return packed


def _with_reserve(job: Job, helper: Helper) -> Job:
    """Return a request with an earlier deadline, so that another device can answer if this one is silent."""
    now_s = time.monotonic()
    enough_s = (LATE_MS + LATE_FACTOR * helper.expected_ms) / 1000
    due_s = now_s + max((job.due_s - now_s) / 2, enough_s)
    return job._replace(due_s=min(due_s, job.due_s))


def _left_ms(job: Job) -> float:
    """Return the time until a request's deadline, or the longest that a call may take.

    Raises:
        Refusal: It has passed.
    """
    left_ms = (job.due_s - time.monotonic()) * 1000
    if left_ms < 1:
        raise Refusal("late", "the deadline has passed")
    return min(left_ms, UNICAST_LIFETIME_MAX_MS)
