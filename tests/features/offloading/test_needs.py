"""A device offers a stage only if it has what the manifest asks for."""

from types import SimpleNamespace

import msgspec
import pytest

from flockmq.features.offloading.serving.served_model import ServedModel
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import GPU
from flockmq_agent.models.manifest import StageRequirements, manifest_of_stage, needs_of
from tests.agent.models.manifests import STAGES, manifest


def served(needs, kind=Kind.TFLITE, runtime="LiteRT", *, shared=True):
    stage = msgspec.structs.replace(STAGES[1], needs=needs)
    running = SimpleNamespace(
        manifest=manifest_of_stage(manifest(stages=(STAGES[0], stage)), stage)
    )
    client = SimpleNamespace(in_use=SimpleNamespace(kind=kind, runtime=runtime, streams=False))
    return ServedModel("a", "forecast", "decide", client, lambda: running, 1, shared=shared)


@pytest.mark.parametrize(
    ("needs", "enough", "missing"),
    [
        (StageRequirements(accelerator="edgetpu"), {"kind": Kind.EDGETPU}, "Edge TPU"),
        (StageRequirements(accelerator="gpu"), {"runtime": f"onnxruntime {GPU}"}, "GPU"),
        (StageRequirements(sensor=True), None, "sensor"),
        (StageRequirements(), {}, None),
    ],
)
def test_stage_is_offered_where_its_needs_are_met(needs, enough, missing):
    if missing is not None:
        assert missing in served(needs).why_not
        assert served(needs).offer() is None
    if enough is not None:
        assert served(needs, **enough).offer().name == "forecast-decide"
    assert "[share]" in served(needs, shared=False).why_not


def test_only_the_manifest_of_a_stage_has_its_needs():
    needs = StageRequirements(memory_mb=200)
    stage = msgspec.structs.replace(STAGES[0], needs=needs)
    whole = manifest(stages=(stage, STAGES[1]))
    assert needs_of(whole) == StageRequirements()
    assert needs_of(manifest_of_stage(whole, stage)) == needs
