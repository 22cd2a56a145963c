"""Writes the team's model, drive-1.onnx, beside this file. It needs the package `onnx`.

The model is a few formulas, so it needs no training. A trained one with the same inputs and outputs can replace it.
Vectors are pairs of metres, or m/s, ahead of the rover and to its left.
"""

from functools import partialmethod
from pathlib import Path

import numpy as np
from onnx import ModelProto, NodeProto, TensorProto, helper, numpy_helper

TOP_MPS = 1.5
SEARCH_M = 4  # a searching rover turns back when it is this far from the origin along an axis
LOYALTY_M = 2  # another sample must be this much nearer to replace the one that the rover holds
CLEARANCE_M = 1.1  # rovers that come closer push each other away
FORESIGHT_S = 0.3
ARRIVED_M = 1  # at this distance, the rover would see its sample
NODES: list[NodeProto] = []


class Tensor(str):
    """The name of a value in the graph. Arithmetic on it adds nodes."""

    __slots__ = ()

    def _with(self, operator: str, other: object) -> "Tensor":
        return node(operator, self, other)

    __add__ = partialmethod(_with, "Add")
    __sub__ = partialmethod(_with, "Sub")
    __mul__ = partialmethod(_with, "Mul")
    __truediv__ = partialmethod(_with, "Div")


def node(operator: str, *inputs: object, **attributes: object) -> Tensor:
    """Add an ONNX operator to the graph, and return its output."""
    names = [each if isinstance(each, Tensor) else constant(np.float32(each)) for each in inputs]
    NODES.append(helper.make_node(operator, names, [f"t{len(NODES)}"], **attributes))
    return Tensor(NODES[-1].output[0])


def constant(value: np.generic | np.ndarray) -> Tensor:
    """Add a constant to the graph."""
    return node("Constant", value=numpy_helper.from_array(np.array(value)))


def columns(name: str, count: int) -> list[Tensor]:
    """Split an input into its columns."""
    return [node("Gather", Tensor(name), constant(np.int64(at)), axis=-1) for at in range(count)]


def length(x: Tensor, y: Tensor) -> Tensor:
    """Return the length of a vector. It is never zero, so one can divide by it."""
    return node("Sqrt", x * x + y * y + 1e-6)


def choose() -> list[Tensor]:
    """Return the row of the best sample, its position, and whether there is any."""
    x, y, mine, present = columns("samples", 4)
    row = node("ArgMax", present * (mine * LOYALTY_M - length(x, y) + 1000), axis=1)
    return [row, *(node("GatherElements", each, row, axis=1) for each in (x, y, present))]


def search() -> tuple[Tensor, Tensor]:
    """Return the velocity of a rover without a sample: straight on, and away from the field's edge."""
    x, y, heading = columns("pose", 3)
    back_x, back_y = (node("Clip", each, -SEARCH_M, SEARCH_M) - each for each in (x, y))
    cos, sin = node("Cos", heading), node("Sin", heading)
    ahead, left = back_x * cos + back_y * sin + 1, back_y * cos - back_x * sin + 0.01
    return ahead * TOP_MPS / length(ahead, left), left * TOP_MPS / length(ahead, left)


def avoid() -> tuple[Tensor, Tensor]:
    """Return the velocity that leads away from the places where other rovers are heading, and past their left."""
    x, y, vx, vy, present = columns("rovers", 5)
    push_x = push_y = constant(np.float32(0))
    for at_x, at_y in (x, y), (x + vx * FORESIGHT_S, y + vy * FORESIGHT_S):
        distance = length(at_x, at_y)
        strength = present * node("Relu", distance * -1 + CLEARANCE_M) / distance * -3
        push_x += node("ReduceSum", (at_x - at_y * 0.5) * strength)
        push_y += node("ReduceSum", (at_y + at_x * 0.5) * strength)
    return push_x, push_y


def make() -> ModelProto:
    """Return the model."""
    NODES.clear()
    row, x, y, has_sample = choose()
    ahead, left = (
        has_sample * (goal / node("Max", length(x, y) / TOP_MPS, 0.5) - searching)
        + searching
        + push
        for goal, searching, push in zip((x, y), search(), avoid(), strict=True)
    )
    speed = length(ahead, left)
    scale = node("Max", speed / TOP_MPS, 1)
    outputs = {
        "command": node("Concat", ahead / scale, left / scale, left * 3 / (speed + 0.5), axis=1),
        "choice": row,
        "arrived": has_sample
        * node("Cast", node("Less", length(x, y), ARRIVED_M), to=TensorProto.FLOAT),
    }
    NODES.extend(helper.make_node("Identity", [value], [name]) for name, value in outputs.items())
    describe, real = helper.make_tensor_value_info, TensorProto.FLOAT
    graph = helper.make_graph(
        NODES,
        "drive",
        [
            describe("samples", real, [1, 3, 4]),
            describe("rovers", real, [1, 3, 5]),
            describe("pose", real, [1, 3]),
        ],
        [
            describe("command", real, [1, 3]),
            describe("choice", TensorProto.INT64, [1, 1]),
            describe("arrived", real, [1, 1]),
        ],
    )
    return helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])


if __name__ == "__main__":
    Path(__file__).with_name("drive-1.onnx").write_bytes(make().SerializeToString())
