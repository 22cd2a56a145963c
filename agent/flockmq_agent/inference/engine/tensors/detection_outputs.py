"""Combines the four outputs of a detection model, such as MobileNet-SSD, into one tensor.

Such files end in the operator TFLite_Detection_PostProcess, as those of Coral and TensorFlow do. Its outputs are boxes,
classes, scores and their count. Converters of TensorFlow 2 put scores first and classes last. The names do not show the
order, so the position of the boxes identifies it. Non-maximum suppression is done in the model. A count that is not
finite counts as none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray

__all__ = ["BOX", "COLUMNS", "KIND", "SCORE", "Outputs", "join", "outputs_of"]

COLUMNS: Final = 6
"""Columns of a row: top, left, bottom and right from 0 to 1, then class and score."""
BOX: Final = slice(0, 4)
KIND: Final = 4
SCORE: Final = 5
SIDES: Final = 4


class Outputs(NamedTuple):
    """Index of each output in the file."""

    boxes: int
    kinds: int
    scores: int
    found: int


def outputs_of(shapes: Sequence[tuple[int, ...]]) -> Outputs | None:
    """Identify the outputs of a detection model; None if these are others."""
    if len(shapes) != len(Outputs._fields):
        return None
    orders = (Outputs(0, 1, 2, 3), Outputs(boxes=1, kinds=3, scores=0, found=2))
    return next((order for order in orders if _fit(order, shapes)), None)


def _fit(order: Outputs, shapes: Sequence[tuple[int, ...]]) -> bool:
    boxes = shapes[order.boxes]
    if len(boxes) != 3 or boxes[0] != 1 or boxes[2] != SIDES:
        return False
    rows = boxes[:2]
    return shapes[order.kinds] == shapes[order.scores] == rows and shapes[order.found] in {(1,), ()}


def join(boxes: FloatArray, kinds: FloatArray, scores: FloatArray, found: FloatArray) -> FloatArray:
    """Return float32 of shape (1, rows, COLUMNS). Rows beyond the count are 0."""
    rows = np.zeros((*scores.shape, COLUMNS), np.float32)
    stated = float(found.ravel()[0])
    count = int(min(max(stated, 0), scores.shape[1])) if np.isfinite(stated) else 0
    rows[:, :count, BOX] = boxes[:, :count]
    rows[:, :count, KIND] = kinds[:, :count]
    rows[:, :count, SCORE] = scores[:, :count]
    return rows
