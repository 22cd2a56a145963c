"""The formats of detection models: the input image that each expects, and how to decode its outputs.

Several formats have outputs of the same shape, so the user names the format. `classes_of` rejects outputs that cannot
belong to that format. `decode` returns rows as `detection_outputs.py` describes them, in fractions of the model's
input size. This module does no I/O.

Sources: the papers and the exporters of YOLOv5 and later, YOLOX, DETR, RF-DETR, RT-DETR and D-FINE.
"""

from __future__ import annotations

from enum import StrEnum
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.cameras.frames import ImageFit
from flockmq.features.cameras.geometry.overlaps import suppress
from flockmq_agent.engine.detection_outputs import BOX, COLUMNS, KIND, SCORE

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.core.interfaces.backend import FloatArray

    Shapes = Mapping[str, tuple[int, ...]]
    Arrays = Mapping[str, FloatArray]

CLASSES_MAX: Final = 1_500
"""Maximum plausible classes; LVIS has 1,203. A larger dimension holds the boxes of another format."""
STRIDES: Final = (8, 16, 32)
"""Pixels between the cells of the three grids of YOLOX."""
EXPONENT_MAX: Final = 20.0
"""Clamp for exponents, which keeps the size of a box finite if the model has another format."""
JOINED: Final = "joined"
"""The name of the single output into which several outputs are concatenated."""
TARGET_SIZE: Final = "orig_target_sizes"
"""The second input of D-FINE: width and height of the image that its boxes refer to."""
HUGGING_FACE_OUTPUTS: Final = ("pred_boxes", "logits")
"""The outputs of all detectors that Hugging Face exports."""
IMAGENET: Final = ((123.675, 116.28, 103.53), (58.395, 57.12, 57.375))
"""Mean and deviation of red, green and blue in ImageNet."""


class Format(StrEnum):
    """The name of a format, as in device.toml."""

    SSD = "ssd"
    """TFLite files that end in TFLite_Detection_PostProcess."""
    YOLO = "yolo"
    """YOLOv8, v9, 11 and 12."""
    YOLO5 = "yolo5"
    """YOLOv5, and others with an objectness score."""
    YOLO_END2END = "yolo-end2end"
    """YOLOv10, 26, and others that need no separate non-maximum suppression."""
    YOLOX = "yolox"
    DETR = "detr"
    RFDETR = "rfdetr"
    RTDETR = "rtdetr"
    """RT-DETR, and D-FINE as Hugging Face exports it."""
    RTDETR_YOLO = "rtdetr-yolo"
    """RT-DETR as Ultralytics exports it, like their YOLOs: with one output."""
    DFINE = "dfine"
    """D-FINE with its own exporter."""

    @property
    def is_yolo(self) -> bool:
        """Whether this is a YOLO, whose file may be ONNX or TFLite. An SSD is TFLite, and all others are ONNX."""
        return self in {Format.YOLO, Format.YOLO5, Format.YOLO_END2END, Format.YOLOX}


class FormatMismatchError(ValueError):
    """A model's outputs do not match a format. The message says what the format expects."""


class FormatTraits(NamedTuple):
    """The preprocessing and decoding of one format."""

    placing: ImageFit
    classes_of: Callable[[Shapes, tuple[int, int]], int | None]
    """Returns the number of classes, given the outputs' shapes and the input's height and width; None if these do not
    show it. Raises FormatMismatchError."""
    decode: Callable[[Arrays, tuple[int, int], float], FloatArray]
    """Returns the rows that reach a minimum score, given the outputs and the input's height and width."""
    mean: tuple[float, float, float] = (0.0, 0.0, 0.0)
    deviation: tuple[float, float, float] = (255.0, 255.0, 255.0)
    """The model takes (pixel - mean) / deviation, with pixels from 0 to 255."""
    is_bgr: bool = False
    """Whether the channel order is BGR rather than RGB."""
    may_name_nothing: bool = False
    """Whether the last column of the scores means "no object" unless the labels have a name for it."""
    output_names: tuple[str, ...] = ()
    """Names of the outputs if there are several, boxes first. They are concatenated in this order, since devices share
    only models with one output."""
    other_output_names: tuple[str, ...] = ()
    """Alternative names for `output_names`, used by other exporters."""

    def split(self, outputs: Arrays) -> Arrays:
        """Return a model's outputs under their own names, splitting them if they were concatenated."""
        if JOINED not in outputs or not self.output_names:
            return outputs
        whole, (boxes, *others) = outputs[JOINED], self.output_names
        if len(others) == 1:
            return {boxes: whole[..., :4], others[0]: whole[..., 4:]}
        return {boxes: whole[..., :4]} | {
            name: whole[..., column] for column, name in enumerate(others, 4)
        }


def main_output(outputs: Shapes) -> str:
    """Return the name of a YOLO's box output if its other outputs are only for training; otherwise an empty string.

    YOLOv5 up to v6.1 adds the raw values of its three grids, which have five dimensions. A YOLOv9 with two heads
    outputs the boxes of the auxiliary head first.
    """
    boxes = [name for name, shape in outputs.items() if len(shape) == 3]
    grids = [name for name, shape in outputs.items() if len(shape) == 5]
    is_one_kind = len({outputs[name] for name in boxes}) == 1
    return boxes[-1] if is_one_kind and len(boxes) + len(grids) == len(outputs) else ""


def _only(shapes: Shapes, what: str) -> tuple[int, ...]:
    """Return the shape of the only output."""
    if len(shapes) != 1:
        raise FormatMismatchError(f"one output, {what}")
    (shape,) = shapes.values()
    if len(shape) != 3 or shape[0] != 1:
        raise FormatMismatchError(f"an output of shape {what}")
    return shape


def _plausible(classes: int, what: str) -> int:
    if not 1 <= classes <= CLASSES_MAX:
        raise FormatMismatchError(f"an output of shape {what}")
    return classes


def _yolo_classes(shapes: Shapes, _: tuple[int, int]) -> int:
    what = "(1, 4 + classes, boxes)"
    return _plausible(_only(shapes, what)[1] - 4, what)


def _yolo5_classes(shapes: Shapes, _: tuple[int, int]) -> int:
    what = "(1, boxes, 5 + classes)"
    return _plausible(_only(shapes, what)[2] - 5, what)


def _yolox_classes(shapes: Shapes, size: tuple[int, int]) -> int:
    cells = sum((size[0] // stride) * (size[1] // stride) for stride in STRIDES)
    what = f"(1, {cells}, 5 + classes) for this image size"
    shape = _only(shapes, what)
    if shape[1] != cells:
        raise FormatMismatchError(f"an output of shape {what}")
    return _plausible(shape[2] - 5, what)


def _end2end_classes(shapes: Shapes, _: tuple[int, int]) -> None:
    what = "(1, boxes, 6)"
    if _only(shapes, what)[2] != COLUMNS:
        raise FormatMismatchError(f"an output of shape {what}")


def _queries_of(
    scores: str, boxes: str, nothing: int = 1
) -> Callable[[Shapes, tuple[int, int]], int]:
    """Return the `classes_of` function for a DETR whose outputs have these names.

    Args:
        scores: The output with the scores.
        boxes: The output with the boxes.
        nothing: The number of "no object" columns in the scores.
    """

    def classes_of(shapes: Shapes, _: tuple[int, int]) -> int:
        columns = "classes + 1" if nothing else "classes"
        what = f"outputs {scores} (1, boxes, {columns}) and {boxes} (1, boxes, 4)"
        named, placed = shapes.get(scores, ()), shapes.get(boxes, ())
        fit = len(named) == 3 and named[0] == 1 and placed == (1, named[1], 4)
        if not fit or not 1 <= named[2] - nothing <= CLASSES_MAX:
            raise FormatMismatchError(what)
        return named[2] - nothing

    return classes_of


def _rtdetr_yolo_classes(shapes: Shapes, _: tuple[int, int]) -> int | None:
    what = "(1, boxes, 4 + classes) or (1, boxes, 6)"
    classes = _plausible(_only(shapes, what)[2] - 4, what)
    return None if classes == 2 else classes


def _dfine_classes(shapes: Shapes, _: tuple[int, int]) -> None:
    labels = shapes.get("labels", ())
    fit = len(labels) == 2 and labels == shapes.get("scores") and labels[0] == 1
    if not fit or shapes.get("boxes") != (*labels, 4):
        raise FormatMismatchError(
            "outputs labels (1, boxes), boxes (1, boxes, 4) and scores (1, boxes)"
        )


def _rows(corners: FloatArray, kinds: FloatArray, scores: FloatArray) -> FloatArray:
    """Return rows from boxes as left, top, right, bottom."""
    rows = np.empty((len(corners), COLUMNS), np.float32)
    rows[:, BOX] = corners[:, [1, 0, 3, 2]]
    rows[:, KIND], rows[:, SCORE] = kinds, scores
    return rows


def _corners(centres: FloatArray) -> FloatArray:
    """Convert boxes from centre, width and height to left, top, right, bottom."""
    half = centres[:, 2:] / 2
    return np.concatenate((centres[:, :2] - half, centres[:, :2] + half), axis=1)


def _to_fractions(corners: FloatArray, size: tuple[int, int]) -> FloatArray:
    """Convert boxes from pixels to fractions of the image."""
    height, width = size
    return np.asarray(corners / np.array((width, height, width, height)), np.float32)


def _best(centres: FloatArray, scores: FloatArray, size: tuple[int, int]) -> FloatArray:
    """Return one row for each object, after non-maximum suppression.

    Args:
        centres: Centre, width and height in pixels, shape (n, 4).
        scores: Shape (n, classes).
        size: The input's height and width.
    """
    corners, best = _to_fractions(_corners(centres), size), scores.max(1)
    kinds = scores.argmax(1).astype(np.float32)
    return _rows(corners, kinds, best)[suppress(corners, kinds, best)]


def _decode_yolo(outputs: Arrays, size: tuple[int, int], score_min: float) -> FloatArray:
    ((values,),) = outputs.values()
    selected = values[:, values[4:].max(axis=0) >= score_min].T
    return _best(selected[:, :4], selected[:, 4:], size)


def _decode_yolo5(outputs: Arrays, size: tuple[int, int], score_min: float) -> FloatArray:
    ((values,),) = outputs.values()
    return _best_objects(values[values[:, 4] >= score_min], size, score_min)


def _best_objects(values: FloatArray, size: tuple[int, int], score_min: float) -> FloatArray:
    """Decode boxes that have an objectness score in column 4."""
    scores = values[:, 5:] * values[:, 4:5]
    enough = scores.max(axis=1, initial=0.0) >= score_min
    return _best(values[enough, :4], scores[enough], size)


def _decode_yolox(outputs: Arrays, size: tuple[int, int], score_min: float) -> FloatArray:
    ((values,),) = outputs.values()
    selected = np.flatnonzero(values[:, 4] >= score_min)
    near, cells = values[selected].copy(), _cells(size)[selected]
    near[:, :2] = (near[:, :2] + cells[:, :2]) * cells[:, 2:]
    near[:, 2:4] = np.exp(np.minimum(near[:, 2:4], EXPONENT_MAX)) * cells[:, 2:]
    return _best_objects(near, size, score_min)


@lru_cache(maxsize=8)
def _cells(size: tuple[int, int]) -> FloatArray:
    """Return column, row and stride of each cell of the grids."""
    grids = []
    for stride in STRIDES:
        rows, columns = np.indices((size[0] // stride, size[1] // stride)).reshape(2, -1)
        grids.append(np.stack((columns, rows, np.full_like(rows, stride)), axis=1))
    return np.concatenate(grids).astype(np.float32)


def _decode_end2end(outputs: Arrays, size: tuple[int, int], score_min: float) -> FloatArray:
    ((values,),) = outputs.values()
    selected = values[values[:, 4] >= score_min]
    return _rows(_to_fractions(selected[:, :4], size), selected[:, 5], selected[:, 4])


def _decode_detr(outputs: Arrays, _: tuple[int, int], score_min: float) -> FloatArray:
    logits = outputs["logits"][0]
    normalised = np.exp(logits - logits.max(axis=1, keepdims=True))
    normalised /= normalised.sum(axis=1, keepdims=True)
    return _of_queries(normalised[:, :-1], outputs["pred_boxes"][0], score_min)


def _decode_rfdetr(outputs: Arrays, _: tuple[int, int], score_min: float) -> FloatArray:
    return _of_queries(_sigmoid(outputs["labels"][0]), outputs["dets"][0], score_min)


def _decode_rtdetr(outputs: Arrays, _: tuple[int, int], score_min: float) -> FloatArray:
    return _of_queries(_sigmoid(outputs["logits"][0]), outputs["pred_boxes"][0], score_min)


def _decode_rtdetr_yolo(outputs: Arrays, _: tuple[int, int], score_min: float) -> FloatArray:
    ((values,),) = outputs.values()
    centres, scores = values[:, :4], values[:, 4:]
    if scores.shape[1] != 2 or np.any(scores[:, 1] % 1):
        return _of_queries(scores, centres, score_min)
    # Since Ultralytics 8.4.60 the last two columns are the best score and its class.
    selected = scores[:, 0] >= score_min
    return _rows(_corners(centres[selected]), scores[selected, 1], scores[selected, 0])


def _sigmoid(logits: FloatArray) -> FloatArray:
    clipped = np.clip(logits, -EXPONENT_MAX, EXPONENT_MAX)
    return np.asarray(1 / (1 + np.exp(-clipped)), np.float32)


def _of_queries(scores: FloatArray, centres: FloatArray, score_min: float) -> FloatArray:
    best = scores.max(axis=1)
    selected = best >= score_min
    kinds = scores[selected].argmax(axis=1).astype(np.float32)
    return _rows(_corners(centres[selected]), kinds, best[selected])


def _decode_dfine(outputs: Arrays, size: tuple[int, int], score_min: float) -> FloatArray:
    scores = outputs["scores"][0]
    selected = scores >= score_min
    corners = _to_fractions(outputs["boxes"][0][selected], size)
    return _rows(corners, outputs["labels"][0][selected], scores[selected])


FORMATS: Final = {
    Format.YOLO: FormatTraits(ImageFit.CENTRED, _yolo_classes, _decode_yolo),
    Format.YOLO5: FormatTraits(ImageFit.CENTRED, _yolo5_classes, _decode_yolo5),
    Format.YOLO_END2END: FormatTraits(ImageFit.CENTRED, _end2end_classes, _decode_end2end),
    Format.YOLOX: FormatTraits(
        ImageFit.TOP_LEFT,
        _yolox_classes,
        _decode_yolox,
        deviation=(1.0, 1.0, 1.0),
        is_bgr=True,
    ),
    Format.DETR: FormatTraits(
        ImageFit.STRETCHED_AS_PILLOW,
        _queries_of("logits", "pred_boxes"),
        _decode_detr,
        *IMAGENET,
        output_names=HUGGING_FACE_OUTPUTS,
    ),
    Format.RFDETR: FormatTraits(
        ImageFit.STRETCHED_SHARP,
        _queries_of("labels", "dets"),
        _decode_rfdetr,
        *IMAGENET,
        may_name_nothing=True,
        output_names=("dets", "labels"),
        other_output_names=HUGGING_FACE_OUTPUTS,
    ),
    Format.RTDETR: FormatTraits(
        ImageFit.STRETCHED_AS_PILLOW,
        _queries_of("logits", "pred_boxes", nothing=0),
        _decode_rtdetr,
        output_names=HUGGING_FACE_OUTPUTS,
    ),
    Format.RTDETR_YOLO: FormatTraits(
        ImageFit.STRETCHED_SHARP, _rtdetr_yolo_classes, _decode_rtdetr_yolo
    ),
    Format.DFINE: FormatTraits(
        ImageFit.STRETCHED_AS_PILLOW,
        _dfine_classes,
        _decode_dfine,
        output_names=("boxes", "labels", "scores"),
    ),
}
"""All formats but `ssd`, whose outputs `detection_outputs.py` decodes."""
