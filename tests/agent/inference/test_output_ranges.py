"""Versions whose outputs are clipped to a range, and what `pack` says about ranges that do not suit a model."""

import msgspec
import numpy as np
import pytest
from onnx import TensorProto

from flockmq.models.packing.builder import load
from flockmq.models.publishing.lineage import differences, record_of
from flockmq_agent.core.interfaces.backend import InvokeFailed, OutputNotFinite
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.model_options import ModelOptions, OutputRange
from flockmq_agent.engine.tensors.bound_inputs import bind
from flockmq_agent.engine.tensors.ranges import clip_to_bounds
from tests.agent.engine import onnx_models, tiny_models
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL

DOUBLING = kinds.doubling(kinds.FLOAT, (1, 2))
COMMAND = ((-0.4, 0.8), (-2.0, 2.0))
RANGE = "--range y=-0.4:0.8,-2:2"
OPTIONS = ModelOptions(ranges=(OutputRange(0, COMMAND),))


def packed(workbench, model, options):
    """Return a version, and its model as `model try` loads it."""
    draft = workbench.version(model, options)
    return draft, load(model, "the model", kind_of(model), draft.options)


@pytest.mark.parametrize(
    ("values", "bounds", "expected"),
    [
        (np.float32([[9, -9]]), (), [[9, -9]]),
        (np.float32([[9, -9, 0.5]]), ((-1, 1),), [[1, -1, 0.5]]),
        (np.float32([[9, 9], [-9, 1]]), COMMAND, [[0.8, 2], [-0.4, 1]]),
        (np.float32([np.nan, np.inf, -np.inf, 9]), ((0, 1),), [np.nan, np.inf, -np.inf, 1]),
        (np.int64([2**60, -9]), ((0.0, 3.0),), [3, 0]),
        (np.array(9, np.float64), ((0, 0.1),), 0.1),
    ],
)
def test_clipping_keeps_shape_and_type_and_what_is_not_finite(values, bounds, expected):
    clipped = clip_to_bounds(values, bounds)
    np.testing.assert_array_equal(clipped, np.array(expected, values.dtype), strict=True)


@pytest.mark.slow
async def test_device_follows_the_ranges_of_each_version(workbench):
    async with workbench.device(f'{MODEL}inputs.x = "sensor/pi/s/x"\n') as pi:
        for option, expected in (RANGE, [0.8, -2]), ("", [10, -10]), ("--range y=0:1", [1, 0]):
            draft = workbench.version(DOUBLING, option)
            assert not await pi.publish(draft)
            while (result := await pi.ask({"x": [5, -5]}))["version"] != draft.version:
                pass
            assert result["outputs"]["y"] == [expected]


async def test_worker_reports_the_bounds_and_still_refuses_infinity():
    async with InferenceClient(kinds=(Kind.ONNX,)) as client:
        info = await client.load(DOUBLING, tiny_models.sha256(DOUBLING), Kind.ONNX, options=OPTIONS)
        assert info.outputs[0].bounds == COMMAND
        _, result = await client.infer_filled(lambda into: into.fill(5))
        np.testing.assert_array_equal(result.output, np.float32([[0.8, 2]]))
        with pytest.raises(OutputNotFinite):
            await client.infer_filled(lambda into: into.fill(3e38))


def test_fed_back_state_is_not_clipped(workbench):
    options = "--state after=before --range y=0:2"
    _, model = packed(workbench, kinds.fed_back_accumulator(), options)
    steps = (model.run, 5), (model.peek, 1), (model.step, -4), (model.step, -4)
    assert [step([np.float32([[x]])])[0].item() for step, x in steps] == [2, 2, 1, 0]


def test_range_applies_after_the_softmax(workbench):
    _, model = packed(workbench, DOUBLING, "--softmax --range y=0.1:0.9")
    np.testing.assert_array_equal(model.invoke(np.float32([[9, -9]])), np.float32([[0.9, 0.1]]))


def test_quantised_output_gets_the_exact_bound_and_keeps_its_tolerance(workbench):
    file = kinds.tflite_quadrupling(np.int8, (0.1, 0))
    free = workbench.version(file)
    draft, model = packed(workbench, file, f"--range {free.results[0].name}=0:0.25")
    assert (draft.outputs[0].dtype, draft.outputs[0].scale) == ("float32", 0)
    assert draft.sample.tolerance == free.sample.tolerance
    assert model.invoke(np.ones(model.input.shape, np.float32)).max() == 0.25


def test_name_in_the_graph_wins_over_the_position():
    model = load(kinds.joining(), "the model", Kind.ONNX)
    model = bind(model, {}, {}, {}, ranges=[(0, "longest", ((0, 1),))])
    y, longest = model.run([np.float32([[0, 0, 9]]), np.zeros((1, 4), np.float32)])
    assert (y.tolist(), longest.tolist()) == ([[0, 0, 9]], [[1]])


def test_output_of_another_length_fails():
    model = bind(
        load(onnx_models.echo(1, "n"), "", Kind.ONNX), {}, {}, {}, ranges=[(0, "", COMMAND)]
    )
    with pytest.raises(InvokeFailed, match=r"2 ranges, but the shape \(1, 1\)"):
        model.run([np.float32([[1]])])


def test_cases_see_the_clipped_values(workbench):
    cases = workbench.folder / "cases.toml"
    cases.write_text('[[case]]\nname = "far"\ninputs.x = [50, 0]\nexpect.y = { max = 0.8 }\n')
    assert "must give at most 0.8" in workbench.pack(DOUBLING, f"--cases {cases}")[1]
    draft, printed = workbench.pack(DOUBLING, f"--cases {cases} {RANGE}")
    assert draft
    assert "the output y is clipped to [-0.4, 0.8], [-2, 2]" in printed


def test_last_stage_has_the_ranges(workbench):
    draft = workbench.version(kinds.two_layers(), "--cut h --range y=0:0.01")
    first, last = (np.float32(stage.sample.expected) for stage in draft.stages)
    assert np.abs(first).max() > 0.01
    assert 0 <= last.min() <= last.max() <= np.float32(0.01)


def test_ranges_tell_versions_apart_but_their_order_does_not(workbench):
    ranges = "--range y=0:1", "--range longest=0:1"
    free, one, other = (
        workbench.version(kinds.joining(), " ".join(each)) for each in ((), ranges, ranges[::-1])
    )
    assert free.declared is msgspec.UNSET
    assert b"ranges" not in msgspec.json.encode(ModelOptions(softmax=0))
    assert differences(record_of(one), record_of(free)) == ["other labels or options"]
    assert not one.runs_like(free)
    assert one.runs_like(other)


@pytest.mark.parametrize(
    "text", [" y = -0.4 : 0.8 , - 2 : +2 ", "y=\N{MINUS SIGN}.4:8e\N{MINUS SIGN}1,\N{EN DASH}2:2"]
)
def test_ranges_are_read_as_people_type_them(workbench, text):
    assert workbench.version(DOUBLING, f"--range '{text}'").declared == OPTIONS


@pytest.mark.parametrize(
    ("model", "options", "cause"),
    [
        (DOUBLING, "z=0:1", "no output of this name; choose from y (1, 2)"),
        (DOUBLING, "y=0:1,0:1,0:1", "3 ranges, but the output has the shape (1, 2)"),
        (DOUBLING, "y=" + ",".join(["0:1"] * 257), "the limit is 256"),
        (DOUBLING, "y=0:1,2:-2", "the minimum 2 is above the maximum -2"),
        (DOUBLING, "y=0:fast", "fast is not a number"),
        (DOUBLING, "y=nan:1", "nan is not a number"),
        (DOUBLING, "y=0:inf", "inf is too large"),
        (DOUBLING, "0:1", "write OUTPUT=MIN:MAX"),
        (DOUBLING, "y=0:", "write OUTPUT=MIN:MAX"),
        (DOUBLING, "y=0,5:1,5", "write OUTPUT=MIN:MAX"),
        (DOUBLING, "y=0:1 --range y=0:2", "the output y twice"),
        (DOUBLING, "y=0:1 --format yolo", "cannot clip a detector"),
        (onnx_models.classifier(), "output_label=0:1", "this output is text"),
        (onnx_models.echo(1, element=TensorProto.BOOL), "y=0:1", "is true or false"),
        (kinds.fed_back_accumulator(), "after=0:1 --state after=before", "feeds this output back"),
        (kinds.joining(), "longest=0:1.5", "is int64, which cannot hold 1.5"),
        (onnx_models.echo(1, element=TensorProto.UINT8), "y=-1:1", "stay within 0 to 255"),
    ],
    ids=lambda value: value[:40] if isinstance(value, str) else "",
)
def test_pack_names_the_cause(workbench, model, options, cause):
    draft, printed = workbench.pack(model, f"--range {options}")
    assert draft is None
    assert cause in printed


@pytest.mark.parametrize("bounds", ["[]", "[[1, 0]]", "[[0, 1e39]]"])
def test_manifest_with_unusable_bounds_is_invalid(bounds):
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(f'{{"output": 0, "bounds": {bounds}}}', type=OutputRange)
