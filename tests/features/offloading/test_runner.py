"""Who runs what: a runner between models and devices that are played by the test."""

import asyncio
import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.offloading.fleet_models import SharedModels
from flockmq.features.offloading.runner import InferenceJob, JobRunner
from flockmq.features.offloading.scheduling.worker_selection import (
    RemoteWorker,
    RemoteWorkerSelector,
    SelectionPenalties,
)
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.messages import (
    DelegatedDecision,
    InferenceAnswer,
    InferenceRequest,
    StageReport,
)
from flockmq.features.offloading.wire.tensors import (
    PackedTensor,
    WireTensorInfo,
    join,
    split,
    unpack,
)
from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.contract.messages import Offer
from flockmq_agent.models.manifest import Tensor
from flockmq_broker.base.errors import CallTimeout, Unreachable

FORM = WireTensorInfo((1, 2))
PACKED = PackedTensor(FORM, np.float32([1, 2]).tobytes())
OFFER = Offer("0" * 64, "any", "1", 1.0, 0)


class Clock:
    """Stands still while nothing waits, so that no answer is late on a busy machine."""

    def __init__(self):
        self.now_s = time.monotonic()

    def monotonic(self):
        return self.now_s

    def monotonic_ns(self):
        return int(self.now_s * 1e9)


class Calls:
    """Other devices, which all give the same answer."""

    def __init__(self, clock):
        self.clock = clock
        self.asked = []
        self.rerouted = []
        self.silent = set()
        self.answer = InferenceAnswer(FORM, (StageReport("b", "m", "1", 0.0, 0.1),))

    def serve(self, service, handler, *, binary):
        if service == "infer":
            self.handler = handler

    async def call(self, to, service, payload, *, timeout, binary, grace_s, repeatable, reroute):
        if not 0.001 <= timeout <= 600:
            raise ValueError("the deadline is outside its limits")
        self.asked.append((to, payload))
        assert grace_s == 0, "a request waits no longer than its deadline"
        assert repeatable, "a neighbour gets it straight over the link"
        self.rerouted.append(reroute)
        if to in self.silent:
            self.clock.now_s += timeout
            raise CallTimeout(to, service, "no answer")
        if isinstance(self.answer, Exception):
            raise self.answer
        return join(self.answer, PACKED.data if self.answer.tensor else b"")


class Model:
    """A model that returns its input."""

    expected_ms = 1_000.0
    stage = ""
    streams = False
    waiting = 0

    def __init__(self, name, why_not=""):
        self.id = self.name = self.model = name
        self.why_not = why_not
        self.latencies_ms = []

    def publish(self, answer, version, purpose, latency_ms):
        self.latencies_ms.append(latency_ms)

    def offer(self):
        return None if self.why_not else OFFER

    async def run(self, packed, due_s, *, own, caller="", stream=None):
        if time.monotonic() > due_s:
            raise JobRefusedError("late", "the deadline has passed")
        return packed, StageReport("a", self.name, "1", 0.0, 0.0), False


class LocalDevice:
    device, site = "a", "site"


@pytest.fixture
def device(monkeypatch):
    """Return a function that makes the runner of device `a`, which knows the quicker device `b`."""

    clock = Clock()
    monkeypatch.setattr("flockmq.features.offloading.runner.time", clock)
    monkeypatch.setattr(f"{__name__}.time", clock)

    def make(*served, privacy=None, others=("b",)):
        calls, here, helpers = (
            Calls(clock),
            LocalDevice(),
            RemoteWorkerSelector(SelectionPenalties()),
        )
        runner = JobRunner(here, calls, None, helpers, served, privacy)
        found = [RemoteWorker(name, OFFER, 1.0, 0) for name in others]
        monkeypatch.setattr(
            runner,
            "ranked",
            lambda _, __, without=(): [h for h in found if h.device not in without],
        )
        return SimpleNamespace(runner=runner, calls=calls, here=here, helpers=helpers)

    return make


def job(*stages, left_s=10.0, **options):
    now_s = time.monotonic()
    return InferenceJob(PACKED, now_s + left_s, now_s, stages, **options)


def known(made):
    return made.helpers._worker_stats["b"]


async def test_stage_that_must_run_here_is_never_sent_to_others(device):
    made = device(Model("encode"))
    with pytest.raises(
        JobRefusedError
    ) as refused:  # `see` has just been replaced by another version
        await made.runner.run(job("see", "encode", local_stages=1))
    assert refused.value.failure == "unknown"
    assert made.calls.asked == []


async def test_others_are_asked_while_the_own_version_does_not_run(device):
    missing = Model("m")
    missing.id, missing.expected_ms = "", 0.0
    made = device(missing)
    assert (await made.runner.run(job(model="m"))).steps[0].device == "b"


def test_others_are_asked_if_the_own_queue_is_full(device):
    async def refuse(packed, due_s, *, own, caller, stream):
        raise JobRefusedError("busy", "5 requests are waiting")

    full = Model("m")
    full.expected_ms, full.run = 0.0, refuse
    made = device(full)
    assert asyncio.run(made.runner.run(job(model="m", own=False))).steps[0].device == "b"
    with pytest.raises(JobRefusedError, match="waiting"):
        asyncio.run(made.runner.run(job(model="m", own=False, local_stages=1)))
    with pytest.raises(JobRefusedError, match="waiting"):
        asyncio.run(device(full, others=()).runner.run(job(model="m", own=False)))


async def test_stage_that_is_not_shared_does_not_run_for_others(device):
    made = device(Model("encode"), Model("decide", "it is not in models of [share]"), others=())
    assert len((await made.runner.run(job("encode", "decide"))).steps) == 2
    with pytest.raises(JobRefusedError) as refused:
        await made.runner.run(job("encode", "decide", own=False, local_stages=1))
    assert refused.value.failure == "unknown"


async def test_only_the_device_that_needs_the_decision_publishes_it(device):
    for at, results in (("light", 0), ("a", 1)):
        made = device(Model("decide"), others=())
        purpose = DelegatedDecision(at=at, tick_s=0.0, horizon_s=0.0, state_age_ms=0.0)
        await made.runner.run(job("decide", purpose=purpose))
        assert len(made.runner.served("decide").latencies_ms) == results


async def test_latency_counts_the_way_to_a_device_that_only_shares(device):
    last = Model("decide")
    last.id = "0" * 64
    made = device(last, others=())
    link = SimpleNamespace(message=SimpleNamespace(rtt_ms=40.0))
    world = SimpleNamespace(alive=lambda _: (), resources={}, links={("a", "c"): link})
    made.runner._world = SimpleNamespace(snapshot=lambda: world)
    asked = InferenceRequest(
        tensor=FORM,
        left_ms=1_000.0,
        stages=("0" * 64,),
        age_ms=100.0,
        purpose=DelegatedDecision(at="a", tick_s=0.0, horizon_s=0.0, state_age_ms=0.0),
    )
    call = SimpleNamespace(sender="c", payload=join(asked, PACKED.data))
    await made.calls.handler(call)
    assert last.latencies_ms == [pytest.approx(120.0)]


async def test_refused_input_leaves_no_request_open(device):
    made = device()
    made.calls.answer = InferenceAnswer(failure="invalid", reason="NaN")
    with pytest.raises(JobRefusedError):
        await made.runner.run_remotely(job("m"))
    assert known(made).in_flight == 0


async def test_answer_of_another_device_is_unpacked_once(device, monkeypatch):
    unpacked = []

    def count(data, form):
        unpacked.append(form)
        return unpack(data, form)

    monkeypatch.setattr("flockmq.features.offloading.wire.tensors.unpack", count)
    result = await device().runner.run_remotely(job("m"))
    assert result.values().tolist() == [[1, 2]]
    assert len(unpacked) == 1


async def test_device_that_answers_with_another_shape_counts_as_failed(device):
    made = device()
    with pytest.raises(JobRefusedError, match="shape"):
        await made.runner.run_remotely(job("m", output_shape=(1, 3)))
    assert known(made).failures == 1


async def test_device_is_not_blamed_for_a_deadline_that_was_too_short(device):
    made = device()
    made.calls.answer = CallTimeout("b", "infer", "not acknowledged")
    with pytest.raises(JobRefusedError) as refused:
        await made.runner.run_remotely(job("m"))
    assert refused.value.failure == "late"
    assert not known(made).failures
    assert not known(made).in_flight


@pytest.mark.parametrize(("is_timed", "failures"), [(True, 1), (False, 0)])
async def test_device_is_not_blamed_for_a_slow_model_whose_time_nobody_knows(
    device, monkeypatch, is_timed, failures
):
    made = device()
    found = [RemoteWorker("b", OFFER, 1.0, 0, is_timed)]
    monkeypatch.setattr(made.runner, "ranked", lambda _, __, without: [] if without else found)
    made.calls.silent = {"b"}
    with pytest.raises(JobRefusedError, match="no answer within 500 ms"):
        await made.runner.run_remotely(job("m", left_s=0.5))
    assert known(made).failures == failures


async def test_device_is_not_blamed_for_the_next_one_in_the_chain(device):
    gateway = device(Model("encode"), others=("light",))
    gateway.calls.answer = Unreachable("light", "infer")
    with pytest.raises(JobRefusedError) as refused:
        await gateway.runner.run(job("encode", "decide", own=False, local_stages=1))
    camera = device()
    camera.calls.answer = refused.value.answer()
    with pytest.raises(JobRefusedError):
        await camera.runner.run_remotely(job("encode", "decide"))
    assert not known(camera).failures


async def test_noise_protects_what_programs_send_through_the_device_too(device):
    class Noise:
        protected = 0

        async def protect(self, packed):
            self.protected += 1
            return packed

    noise = Noise()
    made = device(Model("encode"), privacy=noise)
    await made.runner.run_remotely(job("m", own=False))
    assert noise.protected == 1
    # The device that sent this one has protected it.
    asked = InferenceRequest(tensor=FORM, left_ms=1_000.0, stages=("0" * 64, "1" * 64))
    made.runner._served[0].id = "0" * 64
    call = SimpleNamespace(sender="c", payload=join(asked, PACKED.data))
    await made.calls.handler(call)
    assert len(made.calls.asked) == 2
    assert noise.protected == 1


@pytest.mark.parametrize(
    "values", [[[1, 2, 3]], [[1], [1, 2]], "text", [[1, np.nan]], [[1, 10**400]], [[1, 1e300]]]
)
async def test_input_that_does_not_fit_is_refused_here(device, values):
    made = device()
    tensor = Tensor(name="x", shape=(1, 2), dtype="float32", scale=0.0, zero_point=0)
    published = SimpleNamespace(
        manifest=lambda _: SimpleNamespace(why_not_shared="", inputs=[tensor])
    )
    with pytest.raises(NoAnswer):
        await SharedModels(published, made.runner, None).infer("m", values, deadline_ms=1_000)
    assert made.calls.asked == []


@pytest.mark.parametrize("values", [[["1", "2.5"]], np.array([[1, 2.5]], object)])
async def test_program_may_give_numbers_as_text_or_objects(device, values):
    tensors = [Tensor(name="x", shape=(1, 2), dtype="float32", scale=0.0, zero_point=0)]
    manifest = SimpleNamespace(why_not_shared="", inputs=tensors, outputs=tensors)
    models = SharedModels(
        SimpleNamespace(manifest=lambda _: manifest), device(Model("m"), others=()).runner, None
    )
    assert (await models.infer("m", values, deadline_ms=1_000)).output.tolist() == [[1, 2.5]]


@pytest.mark.parametrize(("here", "others"), [((), ("b", "c")), (("m",), ("b",))])
async def test_silent_device_leaves_time_for_another_or_this_one(device, here, others):
    made = device(*map(Model, here), others=others)
    made.calls.silent = {"b"}
    result = await made.runner.run(job("m", left_s=0.5, own=False))
    assert len(result.steps) == 1
    assert known(made).failures == 1
    assert not any(made.calls.rerouted), "it need not come back if it is lost"


async def test_very_long_deadline_is_the_longest_of_a_call(device):
    made = device()
    await made.runner.run_remotely(job("0" * 64, left_s=1e6))
    ((_, body),) = made.calls.asked
    request, _ = split(body, InferenceRequest)
    assert request.left_ms == 600_000
    assert made.calls.rerouted == [True]
