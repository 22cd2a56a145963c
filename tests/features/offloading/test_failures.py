"""Other devices refuse, lie, answer late or never: each request still has the right answer, in time."""

import asyncio

import msgspec
import numpy as np
import pytest

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from tests.agent.models.follow import good, payload
from tests.features.offloading.fleet import (
    MODEL,
    PATIENT_MS,
    answers,
    devices,
    inputs,
    job,
    offered,
    runner,
    seems_to_take,
)
from tests.support.waiting import until

ASK = AskConfig(deadline_ms=PATIENT_MS)


@pytest.fixture
def fleet(tmp_path):
    """Return a function that runs a story with a device that asks, and others that share the same model."""
    models = tmp_path / "models"
    draft = good(models)
    wanted = draft.variants[0].content.sha256
    stocked = msgspec.structs.replace(MODEL, directory=str(models))

    def run(story, *names, ask=ASK, share=None):
        async def started():
            tables = {"asks": {"model": stocked, "ask": ask}}
            tables |= {name: {"share": share or ShareConfig()} for name in names}
            async with devices(tmp_path, **tables) as members:
                await members["asks"].publish_model(payload(draft, 1))
                await offered(members["asks"], wanted, *names)
                await story(members, draft, wanted)

        asyncio.run(started())

    return run


@pytest.mark.slow
def test_impossible_requests_are_refused_with_the_reason(fleet):
    async def story(members, draft, wanted):
        asks = runner(members["asks"])
        (values,) = inputs(draft, 1)
        good_job = job(draft, values, [wanted])
        wrong = PackedTensor(WireTensorInfo((1, 7)), np.zeros(7, np.float32).tobytes())
        nan = PackedTensor(WireTensorInfo(values.shape), np.full_like(values, np.nan).tobytes())
        for changes, failure, text in (
            ({"packed": wrong}, "invalid", "takes a tensor of shape"),
            ({"packed": nan}, "invalid", "NaN"),
            (
                {"packed": PackedTensor(WireTensorInfo(values.shape), b"short")},
                "invalid",
                "5 bytes",
            ),
        ):
            with pytest.raises(JobRefusedError, match=text) as refused:
                await asks.run_remotely(good_job._replace(**changes))
            assert refused.value.failure == failure
        assert (await asks.run_remotely(good_job)).steps  # it is still asked
        report = members["shares"].report()["together"]["serves"]["occupancy"]
        assert report["refused"]["invalid"] == 3
        assert report["served"] == 1

    fleet(story, "shares")


def test_hundred_requests_at_once_are_answered_or_refused_as_busy(fleet):
    async def story(members, draft, wanted):
        asks = runner(members["asks"])
        jobs = [job(draft, values, [wanted]) for values in inputs(draft, 100)]
        results = await asyncio.gather(
            *(asks.run_remotely(each) for each in jobs), return_exceptions=True
        )
        refused = [each.failure for each in results if isinstance(each, JobRefusedError)]
        assert set(refused) == {"busy"}
        assert 0 < len(results) - len(refused) < 100
        assert await asks.run_remotely(jobs[0])

    fleet(story, "shares", share=ShareConfig(waiting_max=2))


@pytest.mark.slow
def test_device_answers_itself_if_the_other_one_is_gone(fleet):
    async def story(members, draft, wanted):
        asks = members["asks"]
        client = asks._inference._own_model._loop._client
        (values,) = inputs(draft, 1)
        seems_to_take(asks, PATIENT_MS / 2)  # so that the other one seems quicker
        assert (await answers(asks, values)).provenance.device == "shares"
        members["shares"]._inference.calls.serve("infer", silence, binary=True)
        while found := runner(asks).ranked(wanted, 0):  # until the other one is left alone
            expected_ms = found[0].expected_ms
            seems_to_take(asks, expected_ms + 20)
            client._deadline_s = (5 * expected_ms + 100) / 1000
            assert (await answers(asks, values)).provenance is None

    async def silence(_):
        await asyncio.Event().wait()

    fleet(story, "shares")


@pytest.mark.slow
def test_majority_wins_over_a_device_that_lies(fleet):
    async def story(members, draft, wanted):
        asks = members["asks"]
        served = members["liar"]._inference.shared_inference._served[0]
        honest = served._infer

        async def lie(packed):
            filled, result = await honest(packed)
            return filled, result._replace(output=result.output + 1)

        served._infer = lie
        own = asks._inference._own_model.client
        for values in inputs(draft, 20):
            result = await answers(asks, values)
            _, here = await own.infer_filled(lambda into, values=values: np.copyto(into, values))
            assert (result.output == here.output).all()

        def wrong(name):
            return asks.report()["together"]["helpers"][name]["wrong"]

        await until(lambda: wrong("liar"), "the answer of the liar")
        assert wrong("honest") == 0

    fleet(story, "honest", "liar", ask=AskConfig(deadline_ms=PATIENT_MS, voters=3))
