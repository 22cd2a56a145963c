"""Writes the team's model, drive-1.onnx, beside this file. It needs the package `onnx`.

The model is a few formulas, so it needs no training. A trained one with the same inputs and outputs can replace it.
Positions are in metres ahead of the rover and to its left.
"""

from functools import partialmethod
from pathlib import Path

import numpy as np
from onnx import ModelProto, NodeProto, TensorProto, helper, numpy_helper

TOP_MPS, BACK_MPS, TOP_RADPS = 0.8, 0.4, 2
STOP_S = (
    1  # the rover drives no faster than to stay clear for this long; see `timeout_s` in agent.py
)
GRIPPER_M = 0.45  # the gripper is this far ahead
AIM_M, REACH_M = 0.06, 0.12  # how near to a piece the rover puts it, and how near it must be
DOCK = -4, -4
LITTER_BONUS_M = 3  # a place must be this much nearer than a piece of litter to be chosen
LOYALTY_M = 1  # another goal must be this much nearer to replace the one that the rover holds
TURN_M = 0.5  # a turn of one radian takes as long as driving this far
SOLID_M, ROVER_M = 0.5, 0.8  # the distances to keep, which allow for wrong poses
LOOK_M = 1  # how far a direction must be free
FORESIGHT_S = 0.5
ANGLES = np.radians(np.arange(-180, 180, 5))[None]  # the directions that the rover considers
BEHIND, AHEAD = 0, 36  # their indices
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


def bearing(x: Tensor, y: Tensor, angles: object = 0) -> Tensor:
    """Return the angle between a vector and each of some directions, from 0 to pi."""
    cosine = (x * np.cos(angles) + y * np.sin(angles)) / length(x, y)
    return node("Acos", node("Clip", cosine, -1, 1))


def below(a: object, b: object) -> Tensor:
    """Return 1 where a is less than b, and else 0."""
    return node("Cast", node("Less", a, b), to=TensorProto.FLOAT)


def join(*parts: object) -> Tensor:
    """Put rows side by side."""
    return node("Concat", *parts, axis=1)


def choose() -> list[Tensor]:
    """Return the best goal: its row, its position, whether it is litter, whether the rover holds it, and 1 if any.

    The rows are those of `litter`, then those of `places`, and then one for the dock.
    """
    x, y, heading, is_low = (node("Flatten", each) for each in columns("pose", 4))
    east, north = x * -1 + DOCK[0], y * -1 + DOCK[1]
    cos, sin = node("Cos", heading), node("Sin", heading)
    is_away = below(GRIPPER_M, length(east, north))
    dock = east * cos + north * sin, north * cos - east * sin, is_low, is_low * is_away
    x, y, mine, present = map(join, columns("litter", 4), columns("places", 4), dock)
    is_litter, is_dock = constant(np.float32([[1] * 3 + [0] * 4])), np.float32([[0] * 6 + [1]])
    cost = length(x, y) + bearing(x, y) * TURN_M - mine * LOYALTY_M - is_litter * LITTER_BONUS_M
    row = node("ArgMax", present * (cost * -1 + 1e4) * (is_low * -1 + 1) + is_dock, axis=1)
    chosen = x, y, is_litter, mine, present
    return [row, *(node("GatherElements", each, row, axis=1) for each in chosen)]


def free_distances() -> Tensor:
    """Return how far the rover can drive in each direction until it comes too near to a solid or another rover."""
    x, y, vx, vy, present = columns("rovers", 5)
    rovers, heading_for = (x, y, present), (x + vx * FORESIGHT_S, y + vy * FORESIGHT_S, present)
    obstacles = map(join, columns("solids", 3), rovers, heading_for)
    x, y, present = (node("Transpose", each) for each in obstacles)
    keep_m = constant(np.float32([[SOLID_M]] * 3 + [[ROVER_M]] * 6))
    along, across = x * np.cos(ANGLES) + y * np.sin(ANGLES), x * np.sin(ANGLES) - y * np.cos(ANGLES)
    depth = node("Sqrt", node("Relu", keep_m * keep_m - across * across))
    is_in_the_way = present * below(0, along) * below(0, depth)
    free_m = node("Relu", along - depth) + (is_in_the_way * -1 + 1) * 100
    return node("ReduceMin", free_m, axes=[0])


def make() -> ModelProto:
    """Return the model."""
    NODES.clear()
    row, x, y, is_litter, is_mine, has_goal = choose()
    way_m, free_m = length(x, y) - is_litter * GRIPPER_M, free_distances()
    free_behind_m, free_ahead_m = (
        node("GatherElements", free_m, constant(np.int64([[at]])), axis=1) for at in (BEHIND, AHEAD)
    )
    # A rover that is too near to its piece backs off. If there is no room behind it, it drives over the piece instead.
    way_m += below(way_m + free_behind_m, -AIM_M) * GRIPPER_M * 1.2
    # The rover takes the free direction nearest to the goal's. Preferring small turns keeps it on one side of a rock.
    is_blocked = below(free_m, node("Min", way_m - AIM_M / 2, LOOK_M))
    best = node("ArgMin", bearing(x, y, ANGLES) + np.abs(ANGLES) * 0.4 + is_blocked * 10, axis=1)
    angle = node("GatherElements", ANGLES, best, axis=1)
    is_facing = node("Relu", node("Cos", angle) * 2 - 1)  # from 1 straight ahead to 0 at 60 degrees
    speed = node("Min", node("Clip", way_m * 2, -BACK_MPS, TOP_MPS), free_ahead_m / STOP_S)
    gap_m = length(x - GRIPPER_M, y)
    outputs = {
        "command": join(speed * is_facing, node("Clip", angle * 3, -TOP_RADPS, TOP_RADPS))
        * has_goal,
        "choice": row,
        "arrived": is_litter * is_mine * below(gap_m, AIM_M),
        "in_reach": is_litter * is_mine * below(gap_m, REACH_M),
    }
    NODES.extend(helper.make_node("Identity", [value], [name]) for name, value in outputs.items())
    describe, real = helper.make_tensor_value_info, TensorProto.FLOAT
    graph = helper.make_graph(
        NODES,
        "drive",
        [
            describe("litter", real, [1, 3, 4]),
            describe("places", real, [1, 3, 4]),
            describe("rovers", real, [1, 3, 5]),
            describe("solids", real, [1, 3, 3]),
            describe("pose", real, [1, 4]),
        ],
        [
            describe("command", real, [1, 2]),
            describe("choice", TensorProto.INT64, [1, 1]),
            describe("arrived", real, [1, 1]),
            describe("in_reach", real, [1, 1]),
        ],
    )
    return helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])


if __name__ == "__main__":
    Path(__file__).with_name("drive-1.onnx").write_bytes(make().SerializeToString())
