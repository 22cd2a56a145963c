"""`model cuts` marks the tensors from which a picture can be restored."""

import json

import numpy as np
import pytest
from onnx.helper import make_node

from tests.agent.inference.model_kinds import FLOAT, build, two_layers


def pooling(shape):
    """Return a model of pictures that halves its grid twice, flattens it in between, and ends with the mean colour."""
    _, channels, height, width = shape
    halve = {"kernel_shape": [2, 2], "strides": [2, 2]}
    nodes = [
        make_node("AveragePool", ["picture"], ["half"], **halve),
        make_node("Transpose", ["half"], ["channels_last"], perm=[0, 2, 3, 1]),
        make_node("Reshape", ["channels_last", "as_tokens"], ["tokens"]),
        make_node("Flatten", ["tokens"], ["flat"]),
        make_node("Reshape", ["flat", "as_grid"], ["grid"]),
        make_node("AveragePool", ["grid"], ["quarter"], **halve),
        make_node("ReduceMean", ["quarter"], ["embedding"], axes=[2, 3], keepdims=0),
        make_node("Relu", ["embedding"], ["scores"]),
    ]
    constants = [
        ("as_tokens", np.array([1, height * width // 4, channels])),
        ("as_grid", np.array([1, channels, height // 2, width // 2])),
    ]
    return build(nodes, [("picture", FLOAT, shape)], [("scores", FLOAT, [1, channels])], constants)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "early"),
    [
        (pooling([1, 3, 28, 28]), "half channels_last tokens flat grid"),
        (pooling([1, 1, 16, 64]), "half channels_last tokens flat grid quarter"),
        (two_layers(), ""),
    ],
    ids=["7 x 7 is not early", "4 x 16 is", "no picture"],
)
def test_grids_above_seven_by_seven_are_early_in_any_layout(tmp_path, call, model, early):
    (tmp_path / "m.onnx").write_bytes(model)
    cuts = json.loads(call("model", "cuts", str(tmp_path / "m.onnx"), "--json")[1])["cuts"]
    assert [cut["tensor"] for cut in cuts if cut["shows_picture"]] == early.split()
    printed = call("model", "cuts", str(tmp_path / "m.onnx"))[1]
    rows = [line.split() for line in printed.splitlines()]
    assert [row[0] for row in rows if row[-1] == "early" and "%" in row[-2]] == early.split()
    assert ("including faces" in printed) == bool(early)
