"""How trials measure inferences, and how often they mistake a busy machine for a slow version."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_agent.core.interfaces.backend import InvokeFailed, TensorInfo
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy, Sample
from flockmq_agent.models.rollout import trial
from flockmq_agent.models.rollout.trial import (
    VersionRejectedError,
    inference_ns,
    run_trial,
)
from tests.agent.models.manifests import manifest


async def test_cancelled_measurement_waits_for_the_current_inference():
    ended = []

    begun, go = asyncio.Event(), asyncio.Event()

    class Serving:
        async def infer(self, _):
            begun.set()
            try:
                await go.wait()
            except asyncio.CancelledError:
                ended.append("cut short")  # which costs the worker
                raise
            ended.append("whole")
            return SimpleNamespace(invoke_ns=1)

    info = SimpleNamespace(input=TensorInfo((1, 4), "float32"), inputs=())
    measuring = asyncio.create_task(inference_ns(Serving(), info, 3))
    await begun.wait()
    measuring.cancel()
    asyncio.get_running_loop().call_later(0.01, go.set)
    with pytest.raises(asyncio.CancelledError):
        await measuring
    assert ended == ["whole"]


SLICE_MS = 3.0
"""Time slice of a busy thread."""
CORES = 2


def beside(threads, random, compute_ms):
    """Return the time of an inference beside busy threads, for which it waits at its start and after each slice."""
    waits_ms = SLICE_MS * max(0.0, (threads + 1) / CORES - 1)
    taken_ms = random.expovariate(1 / waits_ms) if waits_ms and random.random() < 0.5 else 0.0
    left_ms = compute_ms
    while left_ms > 0:
        slice_ms = min(left_ms, random.uniform(0.5, SLICE_MS + 1))
        taken_ms += slice_ms
        left_ms -= slice_ms
        if left_ms > 0 and waits_ms:
            taken_ms += random.expovariate(1 / waits_ms)
    return taken_ms


def loaded(random, threads, compute_ms):
    """Return a version with this time per inference, whose outputs match its sample."""

    class Client:
        inferences = 0
        fastest_ns = 10**12

        def statistics(self):
            return self

        async def infer(self, _):
            self.inferences += 1
            taken_ns = round(beside(threads, random, compute_ms) * 1e6)
            self.fastest_ns = min(self.fastest_ns, taken_ns)
            return SimpleNamespace(output=trial.np.zeros((1, 3)), invoke_ns=taken_ns)

    info = SimpleNamespace(
        input=SimpleNamespace(shape=(1, 4)),
        output=SimpleNamespace(shape=(1, 3)),
        is_single_tensor=True,
        state=trial.StateKind.NONE,
        inputs=(),
        outputs=(),
    )
    return SimpleNamespace(client=Client(), info=info)


MANIFEST = manifest(
    sample=Sample(low=0, high=1, seed=7, expected=(0.0, 0.0, 0.0), tolerance=0.1),
    rollout=RolloutPolicy(latency_factor_max=3.0),
)


@pytest.fixture
def virtual(monkeypatch):
    """Skip pauses, and run the work of threads at once."""

    async def at_once(what, *arguments):
        return what(*arguments)

    async def no_pause(_):
        pass

    monkeypatch.setattr(trial.asyncio, "sleep", no_pause)
    monkeypatch.setattr(trial.asyncio, "to_thread", at_once)


async def refused(trials, threads, compute_ms, times_as_slow):
    """Return how many trials reject a version as slow beside one that takes `compute_ms`."""

    count = 0
    for seed in range(trials):
        random = Random(seed)
        new = loaded(random, threads, compute_ms * times_as_slow)
        try:
            await run_trial(new, MANIFEST, loaded(random, threads, compute_ms), lambda _: "")
        except VersionRejectedError as error:
            count += error.reason == "slow"
    return count


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("compute_ms", [1, 5, 10, 40])
@pytest.mark.parametrize("threads", [0, 12, 24])
async def test_version_of_equal_speed_is_accepted_on_a_busy_machine(virtual, threads, compute_ms):
    assert await refused(300, threads, compute_ms, 1) <= 1


@pytest.mark.slow
async def test_single_measurement_would_refuse_good_versions(virtual, monkeypatch):
    monkeypatch.setattr(trial, "ROUNDS_MAX", 1)
    assert await refused(300, 24, 5, 1) > 5


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("threads", "compute_ms", "times_as_slow", "share"),
    [(0, 10, 2, 0.0), (0, 10, 5, 1.0), (12, 10, 6, 0.98), (24, 10, 6, 0.98), (24, 40, 5, 0.98)],
)
async def test_only_a_version_slower_than_its_limit_is_refused(
    virtual, threads, compute_ms, times_as_slow, share
):
    count = await refused(200, threads, compute_ms, times_as_slow)
    assert (count >= share * 200) if share else count == 0


async def test_failure_of_the_running_version_does_not_reject_the_new_one(virtual):
    new, runs = loaded(Random(1), 0, 90), loaded(Random(1), 0, 1)

    async def fails(_):
        raise InvokeFailed("as the test says")

    runs.client.infer = fails
    assert await run_trial(new, MANIFEST, runs, lambda _: "") is None
    assert new.client.inferences == 2, "the sample, and one before the failure"


@pytest.mark.parametrize(("factor", "compute_ms"), [(3.0, 10), (0.0, 500)])
async def test_speed_is_not_measured_if_the_verdict_is_known(virtual, factor, compute_ms):
    new, runs = loaded(Random(1), 0, compute_ms), loaded(Random(1), 0, 10)
    await inference_ns(runs.client, runs.info, 5)
    policy = RolloutPolicy(latency_factor_max=factor)
    await run_trial(new, manifest(sample=MANIFEST.sample, rollout=policy), runs, lambda _: "")
    assert (new.client.inferences, runs.client.inferences) == (1, 5)


async def test_slow_version_is_refused_beside_one_that_has_run(virtual):
    new, runs = loaded(Random(1), 0, 90), loaded(Random(1), 0, 10)
    await inference_ns(runs.client, runs.info, 5)
    with pytest.raises(VersionRejectedError, match="slow"):
        await run_trial(new, MANIFEST, runs, lambda _: "")


async def test_timing_ends_with_the_first_inference_that_is_fast_enough(virtual):
    new, runs = loaded(Random(1), 0, 10), loaded(Random(1), 0, 10)
    await inference_ns(runs.client, runs.info, 5)
    new.client.fastest_ns = 500_000_000  # a busy machine has delayed the sample
    usual_ns = await run_trial(new, MANIFEST, runs, lambda _: "", has_passed_sample=True)
    assert (new.client.inferences, runs.client.inferences) == (1, 5)
    assert usual_ns == runs.client.fastest_ns


async def test_only_a_compiled_file_must_give_the_samples_output(virtual):
    other = manifest(sample=Sample(low=0, high=1, expected=(9.0, 9.0, 9.0), tolerance=0.1))
    version = loaded(Random(0), 0, 1)
    version.info.kind = Kind.TFLITE
    await run_trial(version, other, None, lambda _: "")
    version.info.kind = Kind.EDGETPU
    with pytest.raises(VersionRejectedError, match="sample: the sample's output differs"):
        await run_trial(version, other, None, lambda _: "")
