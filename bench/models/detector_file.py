"""Makes an ONNX file of the format `yolox`, with random weights and the size of YOLOX-Tiny. It detects nothing."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np
from onnx import TensorProto, helper, numpy_helper

if TYPE_CHECKING:
    from onnx import NodeProto
    from onnx import TensorProto as Tensor

__all__ = ["detector_file"]

SIDE: Final = 416
STRIDES: Final = (8, 16, 32)
CHANNELS: Final = (32, 64, 128, 256, 512)
"""Number of channels after each halving of the image."""
COLUMNS: Final = 6
"""Values per detection: a box, an object score, and one class."""
UNLIKELY: Final = -10.0


def detector_file() -> bytes:
    """Return the file of a detector for images of 416 x 416 pixels and one class."""
    nodes: list[NodeProto] = []
    weights: list[Tensor] = []
    chance = np.random.default_rng(1)
    rows = numpy_helper.from_array(np.array([1, COLUMNS, -1]), "rows")

    def convolve(taken: str, given: str, shape: tuple[int, int], side: int, stride: int) -> None:
        outputs, inputs = shape
        values = chance.normal(0, 0.02, (outputs, inputs, side, side)).astype(np.float32)
        weights.append(numpy_helper.from_array(values, f"{given}_weights"))
        pads = [side // 2] * 4
        inputs_of = [taken, f"{given}_weights"]
        nodes.append(helper.make_node("Conv", inputs_of, [given], strides=[stride] * 2, pads=pads))

    taken, inputs, heads = "images", 3, []
    for number, outputs in enumerate(CHANNELS, 1):
        convolve(taken, f"half{number}", (outputs, inputs), 3, 2)
        convolve(f"half{number}", f"more{number}", (outputs, outputs), 3, 1)
        nodes.append(helper.make_node("Relu", [f"more{number}"], [f"layer{number}"]))
        taken, inputs = f"layer{number}", outputs
        if 2**number in STRIDES:
            convolve(taken, f"head{number}", (COLUMNS, outputs), 1, 1)
            nodes.append(helper.make_node("Reshape", [f"head{number}", "rows"], [f"row{number}"]))
            heads.append(f"row{number}")
    nodes += [
        helper.make_node("Concat", heads, ["all"], axis=2),
        helper.make_node("Transpose", ["all"], ["values"], perm=[0, 2, 1]),
        helper.make_node("Min", ["values", "unlikely"], ["output"]),
    ]
    unlikely = numpy_helper.from_array(np.array(UNLIKELY, np.float32), "unlikely")
    boxes = sum((SIDE // stride) ** 2 for stride in STRIDES)
    graph = helper.make_graph(
        nodes,
        "detector",
        [helper.make_tensor_value_info("images", TensorProto.FLOAT, [1, 3, SIDE, SIDE])],
        [helper.make_tensor_value_info("output", TensorProto.FLOAT, [1, boxes, COLUMNS])],
        [*weights, rows, unlikely],
    )
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    return bytes(made.SerializeToString())
