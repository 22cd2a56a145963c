"""Models with text inputs: what they know, and what else is refused."""

import numpy as np
import pytest

from flockmq.models.packing.builder import VersionDescription, check_sample, pack
from flockmq_agent.core.interfaces.backend import ModelRejected, UnknownCategoryError
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.runtimes.onnx import find_runtime
from flockmq_agent.engine.runtimes.onnx_categories import known_categories
from flockmq_agent.models.manifest import RolloutPolicy
from tests.agent.engine.named_inputs import infer, run

pytest.importorskip("onnx", reason="these models are built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from onnx import TensorProto, helper, numpy_helper

from tests.agent.engine import onnx_models

ROWS = {"state": ["open", "closed"], "room": ["hall", "cellar"], "celsius": [21.5, -3]}
COLD = [[33.5], [-2.0]]


def columns(rows):
    return {name: [[value] for value in values] for name, values in rows.items()}


def test_text_inputs_take_rows_of_text():
    async def story(client, info):
        assert [(each.name, each.dtype, each.known) for each in info.inputs] == [
            ("state", "str", ("closed",)),
            ("room", "str", ("bath",)),
            ("celsius", "float32", ()),
        ]
        assert (await infer(client, **columns(ROWS))).outputs["cold"].tolist() == COLD
        arrays = {name: np.array(values) for name, values in columns(ROWS).items()}
        assert (await infer(client, **arrays)).outputs["cold"].tolist() == COLD
        assert (await client.infer(np.float32([5]))).output.tolist() == [[5.0]]  # closed, bath

    run(story, onnx_models.door())


def test_texts_in_one_input_are_known_by_their_places():
    async def story(client, info):
        assert info.inputs[0].known == ("bath", "closed")
        texts = [["hall", "open"], ["cellar", "closed"]]
        outputs = (await infer(client, texts=texts, celsius=[[21.5], [-3]])).outputs
        assert outputs["cold"].tolist() == COLD
        with pytest.raises(InputRefused, match=r'texts: the model does not know "open", only bath'):
            await infer(client, texts=["open", "hall"], celsius=[1])

    run(story, onnx_models.door(matrix=True))


def test_unknown_text_is_refused_and_no_fault_of_the_model():
    async def story(client, _):
        with pytest.raises(InputRefused) as refused:
            await infer(client, state=["ajar"], room=["hall"], celsius=[1])
        assert refused.value.reason == (
            'inputs.state: the model does not know "ajar", only closed, open; correct the value, or train the model '
            "with it"
        )
        assert client.statistics().inferences_failed == 0
        await infer(client, state=["open"], room=["hall"], celsius=[1])

    run(story, onnx_models.door())


def test_unknown_text_behind_other_operators_is_refused():
    nodes = [
        helper.make_node("Where", ["always", "x", "x"], ["same"]),
        helper.make_node(
            "OneHotEncoder", ["same"], ["y"], domain="ai.onnx.ml", cats_strings=["", "a"], zeros=0
        ),
    ]
    x, y = ("x", TensorProto.STRING, [None, 1]), ("y", TensorProto.FLOAT, [None, 1, 2])
    model = onnx_models.build(nodes, [x], [y], [("always", np.array([True]))])

    async def story(client, info):
        assert info.inputs[0].known == ("",)
        assert (await infer(client, x=["a"])).outputs["y"].tolist() == [[[0.0, 1.0]]]
        with pytest.raises(InputRefused, match=r"does not know a category in inputs\.x; correct"):
            await infer(client, x=["b"])

    run(story, model)


@pytest.mark.slow
def test_unknown_number_is_refused_like_a_text():
    nodes = [
        helper.make_node("Gather", ["x", "second"], ["room"], axis=1),
        helper.make_node("Cast", ["room"], ["whole"], to=TensorProto.INT64),
        helper.make_node(
            "OneHotEncoder", ["whole"], ["y"], domain="ai.onnx.ml", cats_int64s=[7, -3], zeros=0
        ),
    ]
    y = ("y", TensorProto.FLOAT, [None, 1, 2])

    async def story(client, info):
        assert info.inputs[0].known == (None, -3)
        assert (await infer(client, x=[0.5, 7])).outputs["y"].tolist() == [[[1.0, 0.0]]]
        with pytest.raises(
            InputRefused, match=r"inputs\.x: the model does not know 8, only 7, -3;"
        ):
            await infer(client, x=[0.5, 8])

    for rows in (None, 1):  # the second one is plain
        x, given = ("x", TensorProto.FLOAT, [rows, 2]), (*y[:2], [rows, 1, 2])
        model = onnx_models.build(nodes, [x], [given], [("second", np.array([1]))])
        described = VersionDescription("own", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
        draft, _ = pack(described, [("own.onnx", model)])
        assert "is off by 0;" in check_sample(draft, Kind.ONNX, model, "it")
        run(story, model)


def test_model_may_accept_any_text():
    async def story(client, _):
        result = await infer(client, state=["ajar"], room=["hall"], celsius=[1])
        assert result.outputs["cold"].tolist() == [[3.0]]

    run(story, onnx_models.door(zeros=1))


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("x", "reason"),
    [
        (["a", 1], "inputs.x contains numbers or other values; give text"),
        ([b"a", b"b"], "inputs.x contains numbers or other values; give text"),
        ([None, "a"], "inputs.x contains numbers or other values; give text"),
        ([["a"], ["b", "c"]], "inputs.x has rows of different lengths; make them equal"),
        (["a"], "inputs.x has 1 values, but the model takes 2; add or remove some"),
        (["a", "\ud800"], "inputs.x has invalid characters; give text in Unicode"),
        (
            [["x" * 5_000_000, "a"]],
            "inputs.x has 2 texts of up to 5000000 characters; give shorter",
        ),
    ],
)
def test_other_values_are_refused(x, reason):
    async def story(client, _):
        with pytest.raises(InputRefused) as refused:
            await infer(client, x=x)
        assert refused.value.reason.startswith(reason)
        texts = ["größe", ""]
        assert (await infer(client, x=texts)).outputs["y"].tolist() == [texts]

    run(story, onnx_models.echo(None, 2, element=TensorProto.STRING))


def test_damaged_graph_names_no_texts():
    from flockmq_agent.engine.runtimes.onnx_categories import (  # noqa: PLC0415 - as the runtime does
        ColumnCategories,
        known_categories,
    )

    model, known = onnx_models.door(), ("closed", "open")
    assert known_categories(model[:-40], {"state": 1})["state"] in (
        [ColumnCategories()],
        [ColumnCategories(known, frozenset(known))],
    )
    assert known_categories(b"\xff" * 64, {"state": 1}) == {"state": [ColumnCategories()]}


def test_input_with_too_many_texts_is_rejected():
    model = onnx_models.echo(1, 70_000, element=TensorProto.STRING)
    with pytest.raises(ModelRejected, match="input x has 70000 texts; the limit is 65536"):
        find_runtime().load(model, 1)


def test_pack_and_runtime_agree_on_unknown_categories():
    backend = find_runtime().load(onnx_models.door(), 1)
    with pytest.raises(UnknownCategoryError, match="does not know"):
        backend.run([np.array([["x"]]), np.array([["hall"]]), np.float32([[1]])])


def test_unknown_number_with_a_fraction_is_refused():
    """scikit-learn's OrdinalEncoder on numbers; ONNX Runtime alone would give -1."""

    async def story(client, info):
        assert info.inputs[0].known == (7.0,)
        assert (await infer(client, x=[[21.5], [7]])).outputs["y"].tolist() == [[1], [0]]
        with pytest.raises(InputRefused, match=r"x: the model does not know 21, only 7, 21\.5;"):
            await infer(client, x=[21])

    run(story, onnx_models.ordinal_encoder())


@pytest.mark.parametrize("dtype", [np.float32, np.float64, np.int64])
def test_numbers_in_a_tensor_are_known(dtype):
    keys = numpy_helper.from_array(np.array([7, 21], dtype))
    node = helper.make_node("LabelEncoder", ["x"], ["y"], domain="ai.onnx.ml", keys_tensor=keys)
    x, y = ("x", TensorProto.FLOAT, [None, 1]), ("y", TensorProto.INT64, [None, 1])
    (known,) = known_categories(onnx_models.build([node], [x], [y]), {"x": 1})["x"]
    assert known.only == {7, 21}
