"""A device whose inference ends because of a bug, or that has no model: the rest continues, and the status shows it."""

import asyncio
import io
import time

import msgspec
import numpy as np
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.contract.payloads.junction import JunctionReading
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.tensors.outputs import published_outputs
from flockmq_agent.inference.loop import InferenceLoop
from flockmq_agent.models.rollout.follower import ModelFollower
from tests.agent.models.devices import one, running, state
from tests.agent.models.follow import good, payload
from tests.support.waiting import until


def ended(each):
    return each.report()["worker"]["ended"]


def shown(each):
    out = io.StringIO()
    render(msgspec.convert(each.report(), DeviceReport), Console(file=out, width=300))
    return out.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("part", [InferenceLoop, ModelFollower])
async def test_bug_in_one_part_of_inference_ends_the_other_is_reported_and_both_begin_anew(
    tmp_path, monkeypatch, caplog, part
):
    defect, going = asyncio.Event(), []
    whole, start, may_start = part.run, FailoverClient.start, asyncio.Event()
    may_start.set()
    other = ModelFollower if part is InferenceLoop else InferenceLoop
    other_whole = other.run

    async def fails(self):
        going.append(task := asyncio.ensure_future(whole(self)))
        await defect.wait()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        raise RuntimeError("as the test says")

    async def goes_on(self):
        try:
            await other_whole(self)
        finally:
            going.append("ended")

    async def start_when_allowed(self):
        await may_start.wait()
        await start(self)

    monkeypatch.setattr(FailoverClient, "start", start_when_allowed)
    monkeypatch.setattr("flockmq_agent.core.parts.supervisor.PAUSE_S", 0.01)
    monkeypatch.setattr(part, "run", fails)
    monkeypatch.setattr(other, "run", goes_on)
    draft = good(tmp_path / "models")

    async with one(tmp_path, models=tmp_path / "models") as (each, _):
        await each.publish_model(payload(draft, 1))
        await until(running(each, "1"), "version 1")
        assert ended(each) == ""
        assert "has stopped because of a bug" not in shown(each)
        may_start.clear()
        defect.set()
        await until(lambda: ended(each), "that it is told")
        assert ended(each) == "RuntimeError: as the test says"
        assert "inference has stopped because of a bug: RuntimeError: as the test says" in shown(
            each
        )
        assert going[-1] == "ended"
        await until(lambda: each.report()["worker"]["pid"] is None, "the worker's end")
        assert each.report()["models"]["occupancy"]["version"] is None
        told = each.world.snapshot().model_status["a", "occupancy"]
        assert (told.version, told.state, told.running) == ("1", "rolled-back", None)
        assert (
            told.reason == "inference has stopped because of a bug: RuntimeError: as the test says"
        )
        await each.node.publish("still", b"here", qos=1)
        defect.clear()
        may_start.set()
        await until(running(each, "1"), "that it runs again")
        assert ended(each) == ""
        assert "inference" in {problem.get("about") for problem in each.report()["problems"]}
        _, result = await each._inference._own_model.client.infer_filled(lambda x: x.fill(0))
        assert result.output.size
    assert "as the test says" in caplog.text


@pytest.mark.slow
async def test_first_version_that_the_features_do_not_fit_is_rejected(tmp_path):
    """Before the first observation it is accepted, as in the other tests, since features may need one."""
    draft = good(tmp_path / "models")

    async with one(tmp_path, models=tmp_path / "models") as (each, _):
        counts = (0,) * 4
        reading = JunctionReading(
            tick_s=1.0, phase=0, standing=counts, vehicles=counts, speed_mps=(0.0,) * 4, at_ms=1
        )
        each._inference.observe(Observation(time.monotonic_ns(), reading))
        await each.publish_model(payload(draft, 1))
        await until(lambda: state(each), "a result")
        assert state(each)["state"] == "failed"
        assert state(each)["reason"].startswith("wrong shape: it takes (1, 4): ")


async def test_unpublished_model_is_logged(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("flockmq_agent.inference.local.pipeline.PUBLISHED_WITHIN_S", 0.0)
    good(tmp_path / "models")

    async with one(tmp_path, models=tmp_path / "models"):
        await until(lambda: "`flockmq model publish FOLDER`" in caplog.text, "the warning")


def test_small_outputs_are_not_rounded_to_0():
    output = np.array([[12.34567, -0.00041236, 0.0, 0.5]], np.float32)
    assert published_outputs(output) == (12.346, -0.000412, 0.0, 0.5)
