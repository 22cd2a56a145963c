"""A device asks others to run a whole model."""

import msgspec
import numpy as np
import pytest

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq_agent.core.optional_names.offloading import AskConfig, PrivacyConfig, ShareConfig
from tests.agent.models.follow import good, payload
from tests.features.offloading.fleet import (
    MODEL,
    PATIENT_MS,
    devices,
    inputs,
    job,
    offered,
    runner,
    shown,
)
from tests.support.waiting import until


@pytest.mark.slow
async def test_other_device_gives_the_same_answer(tmp_path):
    models = tmp_path / "models"
    draft = good(models)
    wanted = draft.variants[0].content.sha256
    stocked = msgspec.structs.replace(MODEL, directory=str(models))

    tables = {
        "a": {"model": stocked, "share": ShareConfig()},
        "b": {"ask": AskConfig(deadline_ms=PATIENT_MS)},
    }
    async with devices(tmp_path, **tables) as fleet:
        a, b = fleet["a"], fleet["b"]
        await a.publish_model(payload(draft, 1))
        await offered(b, wanted, "a")
        own = b._inference._own_model.client
        for values in inputs(draft, 5):
            there = await runner(b).run_remotely(job(draft, values, [wanted]))
            _, here = await own.infer_filled(lambda into, values=values: np.copyto(into, values))
            assert (there.values() == here.output).all()
            assert [(step.device, step.version) for step in there.steps] == [("a", "1")]
        by_name = await runner(b).run_remotely(job(draft, values, model="occupancy"))
        assert (by_name.values() == here.output).all()
        assert "helps b: 6 answers" in shown(a)
        assert "shares occupancy: version 1, 0 waiting" in shown(a)
        assert "helped by a: 6 answers" in shown(b)
        assert "no other device helps with occupancy: this device needs 0.0 ms, and a " in shown(b)
        with pytest.raises(JobRefusedError, match="no other device"):
            await runner(b).run_remotely(job(draft, values, ["0" * 64]))


@pytest.mark.slow
async def test_status_says_that_privacy_noise_needs_another_model(tmp_path):
    models = tmp_path / "models"
    draft = good(models)
    stocked = msgspec.structs.replace(MODEL, directory=str(models))
    ask = AskConfig(deadline_ms=PATIENT_MS, privacy=PrivacyConfig())

    tables = {"a": {"model": stocked, "share": ShareConfig()}, "b": {"ask": ask}}
    async with devices(tmp_path, **tables) as fleet:
        a, b = fleet["a"], fleet["b"]
        await a.publish_model(payload(draft, 1))
        await offered(b, draft.variants[0].content.sha256, "a")
        reason = "[ask.privacy] needs a model with 8-bit tensors"
        await until(lambda: f"no other device helps with occupancy: {reason}" in shown(b), reason)
