"""Combines the four outputs of an object detection model, such as MobileNet-SSD, into one tensor.

Detection models from Coral and TensorFlow end in the operator TFLite_Detection_PostProcess. Its outputs are boxes,
classes, scores and the number of detections. TensorFlow 2 converters put scores first and classes last. The tensor
names do not reveal the order, so it is inferred from the position of the boxes. The model does the non-maximum
suppression. A number of detections that is not finite is treated as 0.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray

COLUMNS: Final = 6
"""Columns of a row: top, left, bottom and right from 0 to 1, then class and score."""
BOX: Final = slice(0, 4)
KIND: Final = 4
SCORE: Final = 5
SIDES: Final = 4


class DetectionOutputs(NamedTuple):
    """Index of each output in the file."""

    boxes: int
    kinds: int
    scores: int
    detection_count: int


def outputs_of(shapes: Sequence[tuple[int, ...]]) -> DetectionOutputs | None:
    """Identify the outputs of a detection model by their shapes; None for any other model."""
    if len(shapes) != len(DetectionOutputs._fields):
        return None
    orders = (
        DetectionOutputs(0, 1, 2, 3),
        DetectionOutputs(boxes=1, kinds=3, scores=0, detection_count=2),
    )
    return next((order for order in orders if _fit(order, shapes)), None)


def _fit(order: DetectionOutputs, shapes: Sequence[tuple[int, ...]]) -> bool:
    boxes = shapes[order.boxes]
    if len(boxes) != 3 or boxes[0] != 1 or boxes[2] != SIDES:
        return False
    rows = boxes[:2]
    return shapes[order.kinds] == shapes[order.scores] == rows and shapes[
        order.detection_count
    ] in {(1,), ()}


def join(
    boxes: FloatArray, kinds: FloatArray, scores: FloatArray, box_count: FloatArray
) -> FloatArray:
    """Return the detections as float32 of shape (1, rows, COLUMNS). Rows beyond the detection count are 0."""
    rows = np.zeros((*scores.shape, COLUMNS), np.float32)
    stated = float(box_count.ravel()[0])
    count = int(min(max(stated, 0), scores.shape[1])) if np.isfinite(stated) else 0
    rows[:, :count, BOX] = boxes[:, :count]
    rows[:, :count, KIND] = kinds[:, :count]
    rows[:, :count, SCORE] = scores[:, :count]
    return rows
