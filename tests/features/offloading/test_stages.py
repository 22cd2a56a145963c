"""A model in three stages on three devices: a camera, a gateway, and a traffic light that needs the result."""

import asyncio
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from flockmq.features.offloading.runner import JobResult, JobRunner
from flockmq.features.offloading.scheduling.worker_selection import (
    RemoteWorker,
    RemoteWorkerSelector,
    SelectionPenalties,
)
from flockmq.features.offloading.wire.messages import StageReport
from flockmq_agent.contract.messages import Offer
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from flockmq_agent.models.packages.package_folder import PackageFolder
from tests.agent.models.follow import payload
from tests.features.offloading.fleet import (
    MODEL,
    PATIENT_MS,
    answers,
    devices,
    inputs,
    job,
    offered,
    runner,
)
from tests.support.waiting import until

DRAFT = PackageFolder().package("forecaster", "2").draft
CAMERA = msgspec.structs.replace(MODEL, name="forecaster")


@pytest.mark.slow
async def test_three_devices_give_the_answer_of_the_whole_model_where_it_is_needed(tmp_path):
    see, encode, forecast = (stage.id for stage in DRAFT.stages)

    def shares(stage):
        return {"model": None, "share": ShareConfig(models=(f"forecaster/{stage}",), unsigned=True)}

    tables = {
        "camera": {
            "model": CAMERA,
            "ask": AskConfig(stages=("see",), decide_at="light", deadline_ms=PATIENT_MS),
        },
        "gateway": shares("encode"),
        "light": shares("forecast"),
    }
    async with devices(tmp_path, **tables) as fleet:
        camera, gateway, light = fleet.values()
        await camera.publish_model(payload(DRAFT, 1))
        await offered(camera, encode, "gateway")
        await offered(gateway, forecast, "light")
        await until(lambda: runner(camera).served(see), "the first stage, on the camera")
        assert light.world.snapshot().model_status["light", "forecaster-forecast"].version == "2"
        own = camera._inference._own_model.client
        for values in inputs(DRAFT, 5):
            result = await answers(camera, values)
            _, here = await own.infer_filled(lambda into, values=values: np.copyto(into, values))
            assert (result.output == here.output).all()
            assert result.provenance[:2] == ("light", "2")
            assert result.provenance.published
        decided = light.world.snapshot().inferences["light", "forecaster"].message
        assert decided.forecast == tuple(round(float(value), 3) for value in here.output.ravel())
        assert 0 < decided.latency_ms < PATIENT_MS

        # The whole model answers on the camera if the gateway is gone.
        gateway._inference.calls.serve("infer", lambda _: 1 / 0, binary=True)
        result = await answers(camera, values)
        assert (result.output == here.output).all()
        assert result.provenance is None


class SlowStage:
    """A stage that this device runs slowly, so that any other device seems quicker."""

    expected_ms = 1_000.0
    streams = False

    def __init__(self, name):
        self.id = self.name = name

    async def run(self, packed, due_s, *, own, caller="", stream=None):
        return packed, StageReport("camera", self.name, "1", 0.0, 0.0), False


def test_quicker_device_gets_only_the_stages_that_may_leave(monkeypatch):
    here = SimpleNamespace(device="camera", serve=lambda *_, **__: None)
    served = [SlowStage("see"), SlowStage("encode"), SlowStage("forecast")]
    camera = JobRunner(here, here, None, RemoteWorkerSelector(SelectionPenalties()), served)
    quick = RemoteWorker("gateway", Offer("0" * 64, "any", "1", 1.0, 0), 1.0, 0)
    monkeypatch.setattr(camera, "ranked", lambda *_: [quick])
    asked = []

    async def ask(helper, job, **_):
        asked.append(job.stages)
        return JobResult(job.packed, (), "full")

    monkeypatch.setattr(camera, "ask", ask)
    (values,) = inputs(DRAFT, 1)
    whole = job(DRAFT, values, ["see", "encode", "forecast"])
    for stages in (1, 2):
        asyncio.run(camera.run(whole._replace(local_stages=stages)))
    assert asked == [("encode", "forecast"), ("forecast",)]
