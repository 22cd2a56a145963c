"""A rover among litter: its motors and gripper, its camera's frames, and a detector that finds litter by colour."""

import cmath
import math
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from tests.features.cameras.pinhole import Pinhole

WIDTH, HEIGHT = 320, 180
CAMERA = {"height_m": 0.3, "tilt_deg": 10, "view_deg": math.degrees(2 * math.atan(0.5))}
"""The camera's keys. It sees the floor from 0.4 m on."""
GRIPPER_M, GRASP_M = 0.25, 0.08
"""How far ahead the gripper is, below the camera's view, and how near to it a piece must be."""
COLOURS = {"can": (255, 0, 0), "bottle": (0, 255, 0)}


class Piece(NamedTuple):
    """A cylinder on the floor."""

    kind: str
    x_m: float
    y_m: float
    height_m: float = 0.12
    radius_m: float = 0.033


@dataclass
class Yard:
    """The truth. It advances only in `step`."""

    pieces: list
    pose: tuple = (0.0, 0.0, 0.0)
    command: tuple = (0.0, 0.0)
    picks: list = field(default_factory=list)
    """For each attempt, whether it has found a piece."""

    def step(self, seconds):
        (x, y, heading), (speed, turn) = self.pose, self.command
        place = complex(x, y) + cmath.rect(speed * seconds, heading + turn * seconds / 2)
        self.pose = place.real, place.imag, math.remainder(heading + turn * seconds, math.tau)

    def pick(self):
        gripper = complex(*self.pose[:2]) + cmath.rect(GRIPPER_M, self.pose[2])
        left = [each for each in self.pieces if abs(complex(*each[1:3]) - gripper) > GRASP_M]
        self.picks.append(len(left) < len(self.pieces))
        self.pieces = left

    def boxes(self, tilt_deg=CAMERA["tilt_deg"]):
        """Yield the class of each piece in view, and its top, left, bottom and right in whole pixels."""
        camera = Pinhole(*self.pose, CAMERA["height_m"], math.radians(tilt_deg))
        for kind, x, y, height_m, radius_m in self.pieces:
            if (complex(x - camera.x, y - camera.y) * cmath.rect(1, -camera.heading)).real < 0.1:
                continue
            rim = [complex(x, y) + cmath.rect(radius_m, step / 2) for step in range(13)]
            points = [camera.image_point(p.real, p.imag, z) for p in rim for z in (0, height_m)]
            pixels = np.rint(np.clip(points, 0, 1) * (WIDTH, HEIGHT)).astype(int)
            (left, top), (right, bottom) = pixels.min(axis=0), pixels.max(axis=0)
            if min(bottom - top, right - left) >= 2:
                yield kind, (top, left, bottom, right)

    def frame(self, noise):
        """Return what the camera sees: the pieces in front of grey tiles that move as the rover turns."""
        frame = np.roll(_TILES, round(self.pose[2] * HEIGHT), axis=1)
        frame = frame + noise.integers(0, 4, (HEIGHT, WIDTH, 1), np.uint8)
        for kind, (top, left, bottom, right) in self.boxes():
            frame[top:bottom, left:right] = COLOURS[kind]
        return frame


_TILES = np.random.default_rng(1).integers(60, 160, (HEIGHT // 20, WIDTH // 20, 1), np.uint8)
_TILES = _TILES.repeat(20, 0).repeat(20, 1).repeat(3, 2)


def detector(*, compiled=False):
    """Build a `yolo-end2end` model with a box around all pixels of each colour, which scores by its height.

    `compiled`: starts with an operator for the Edge TPU. The fake one doubles all values.
    """
    from tools.tflite_builder import Builder, schema  # noqa: PLC0415 - the agent's process needs no TFLite

    build, codes, kinds = Builder(), schema.BuiltinOperator, len(COLOURS)

    def constant(values, dtype=np.float32):
        return build.tensor(
            f"t{len(build.tensors)}", np.shape(values), dtype, data=np.array(values)
        )

    def apply(code, shape, *inputs, **more):
        output = build.tensor(f"t{len(build.tensors)}", shape, np.float32)
        build.operator(code, list(inputs), [output], **more)
        return output

    shape = 1, HEIGHT, WIDTH
    picture = seen = build.tensor("picture", (*shape, 3), np.float32)
    if compiled:
        seen = apply(codes.CUSTOM, (*shape, 3), picture, custom="edgetpu-custom-op")
    convolution = schema.Conv2DOptionsT()
    convolution.strideW = convolution.strideH = 1
    weights = (np.array([*COLOURS.values()]) / 255 - 1 / 3).reshape(kinds, 1, 1, 3) * 30
    likeness = apply(
        codes.CONV_2D, (*shape, kinds), seen, constant(weights / (1 + compiled)), constant([-10] * kinds),
        options=(schema.BuiltinOptions.Conv2DOptions, convolution),
    )  # fmt: skip
    mask = apply(codes.RELU_0_TO_1, (*shape, kinds), likeness)

    def far_edge(across, steps):
        """Return the greatest step at which the mask has a pixel of each class."""
        line = 1, len(steps), kinds
        present = apply(codes.REDUCE_MAX, line, mask, constant([across], np.int32))
        weighted = apply(codes.MUL, line, present, constant(steps[:, None]))
        return apply(codes.REDUCE_MAX, (1, kinds), weighted, constant([1], np.int32))

    xs, ys = np.arange(1, WIDTH + 1) / WIDTH, np.arange(1, HEIGHT + 1) / HEIGHT
    right, bottom = far_edge(1, xs), far_edge(2, ys)
    left = apply(codes.SUB, (1, kinds), constant([1]), far_edge(1, xs[::-1]))
    top = apply(codes.SUB, (1, kinds), constant([1]), far_edge(2, ys[::-1]))
    height = apply(codes.SUB, (1, kinds), bottom, top)
    scaled = apply(codes.MUL, (1, kinds), height, constant([HEIGHT / 24]))  # 0.5 at 12 pixels
    score = apply(codes.RELU_0_TO_1, (1, kinds), scaled)
    packing = schema.PackOptionsT()
    packing.valuesCount, packing.axis = 6, 2
    rows = apply(
        codes.PACK, (1, kinds, 6), left, top, right, bottom, score, constant([range(kinds)]),
        options=(schema.BuiltinOptions.PackOptions, packing),
    )  # fmt: skip
    return build.finish([picture], [rows])
