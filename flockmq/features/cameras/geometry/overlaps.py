"""Intersection over union (IoU) of boxes, and non-maximum suppression. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np
import numpy.typing as npt

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray

SUPPRESSED_MIN: Final = 0.45
"""Boxes of one class with at least this IoU are one object, as in YOLOv5 and YOLOX. Later YOLOs use 0.7, which leaves
duplicate boxes on some people."""
SURVIVORS_MAX: Final = 300
"""Maximum objects in an image, as in Ultralytics' models, RT-DETR and RF-DETR."""


Box = tuple[float, float, float, float]


def overlaps(some: npt.ArrayLike, others: npt.ArrayLike) -> npt.NDArray[np.float64]:
    """Return the intersection over union, 0 to 1, of each box of `some` (rows) with each of `others` (columns)."""
    a = np.asarray(some, np.float64).reshape(-1, 1, 4)
    b = np.asarray(others, np.float64).reshape(1, -1, 4)
    high, wide = (
        np.minimum(a[..., side + 2], b[..., side + 2]) - np.maximum(a[..., side], b[..., side])
        for side in (0, 1)
    )
    shared = np.maximum(high, 0.0) * np.maximum(wide, 0.0)
    areas = np.prod(a[..., 2:] - a[..., :2], axis=-1) + np.prod(b[..., 2:] - b[..., :2], axis=-1)
    either = areas - shared
    part: npt.NDArray[np.float64] = np.zeros_like(shared)
    np.divide(shared, either, out=part, where=either > 0)
    return part


def suppress(boxes: FloatArray, kinds: FloatArray, scores: FloatArray) -> npt.NDArray[np.intp]:
    """Apply non-maximum suppression, and return the indices of the remaining boxes, the best first.

    Args:
        boxes: Shape (n, 4).
        kinds: Class of each box. Boxes of different classes do not suppress each other.
        scores: Score of each box.
    """
    left = np.argsort(-scores, kind="stable")
    areas = (boxes[:, 2] - boxes[:, 0]) * (boxes[:, 3] - boxes[:, 1])
    survivors: list[int] = []
    while left.size and len(survivors) < SURVIVORS_MAX:
        best, left = int(left[0]), left[1:]
        survivors.append(best)
        # Inlined, because `overlaps` takes four times as long for one box.
        near, box = boxes[left], boxes[best]
        sides = np.minimum(near[:, 2:], box[2:]) - np.maximum(near[:, :2], box[:2])
        shared = np.maximum(sides[:, 0], 0) * np.maximum(sides[:, 1], 0)
        same = shared >= SUPPRESSED_MIN * (areas[left] + areas[best] - shared)
        left = left[~(same & (kinds[left] == kinds[best]))]
    return np.array(survivors, np.intp)
