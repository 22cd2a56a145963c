"""Small ONNX files of each detection format that return known objects, whatever the picture.

They have pictures of 160 x 96 pixels. A picture that is twice as wide as high fills 160 x 80 of them.
"""

from typing import NamedTuple

import numpy as np
from onnx import TensorProto, helper, numpy_helper

WIDTH, HEIGHT = 160, 96
CLASSES = 3
ROOMS = {"centred": (8, 80), "top left": (0, 80), "stretched": (0, HEIGHT)}
"""By placing: the first row of the picture, and its rows."""


class Known(NamedTuple):
    """An object, with its box as shares of the picture: left, top, right, bottom."""

    kind: int
    score: float
    box: tuple[float, float, float, float]


THINGS = (
    Known(0, 0.9, (0.1, 0.2, 0.3, 0.9)),
    Known(2, 0.8, (0.5, 0.1, 0.95, 0.45)),
    Known(1, 0.7, (0.55, 0.5, 0.65, 0.98)),
)


def corners(placing, things=THINGS):
    """Return left, top, right and bottom in pixels of the model's picture."""
    top, rows = ROOMS[placing]
    boxes = np.array([thing.box for thing in things], np.float32)
    return boxes * (WIDTH, rows, WIDTH, rows) + (0, top, 0, top)


def centres(boxes):
    """Return centre, width and height."""
    return np.concatenate(((boxes[:, :2] + boxes[:, 2:]) / 2, boxes[:, 2:] - boxes[:, :2]), axis=1)


def model(outputs, size=(HEIGHT, WIDTH), nodes=(), inputs=(), metadata=None):
    """Return a file with outputs of fixed values, or of `nodes`; `size` may have names for open dimensions."""
    steps, given, constants = list(nodes), [], []
    for name, values in outputs.items():
        kind = helper.np_dtype_to_tensor_dtype(values.dtype)
        given.append(helper.make_tensor_value_info(name, kind, values.shape))
        if not any(name in node.output for node in nodes):
            constants.append(numpy_helper.from_array(values, f"{name}_values"))
            steps.append(helper.make_node("Identity", [f"{name}_values"], [name]))
    pictures = helper.make_tensor_value_info("images", TensorProto.FLOAT, [1, 3, *size])
    graph = helper.make_graph(steps, "tiny", [pictures, *inputs], given, constants)
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    helper.set_model_props(made, metadata or {})
    return made.SerializeToString()


def scored(things, classes=CLASSES, factor=1.0):
    """Return the scores of all classes for each object."""
    scores = np.full((len(things), classes), 0.01, np.float32)
    for number, thing in enumerate(things):
        scores[number, thing.kind] = thing.score * factor
    return scores


def yolo_values(things=THINGS, classes=CLASSES):
    """Each object is found three times, once far too large and of another class with a low score."""
    boxes = centres(corners("centred", things))
    every = np.concatenate(
        [
            np.concatenate((boxes + nudge, scored(things, classes, factor)), axis=1)
            for nudge, factor in ((0, 1.0), (0.5, 0.9), (30, 0.3))
        ]
    )
    return np.float32(every.T[None])


def yolo(things=THINGS, classes=CLASSES, **more):
    return model({"output0": yolo_values(things, classes)}, **more)


def yolo9_dual():
    """The first output is that of the auxiliary head, which finds other objects."""
    others = [thing._replace(kind=0, score=0.95) for thing in THINGS]
    return model({"output0": yolo_values(others), "1903": yolo_values()})


def yolo5_values(things=THINGS):
    boxes, half = centres(corners("centred", things)), np.sqrt([[t.score] for t in things])
    scores = scored(things) / half
    rows = np.concatenate((boxes, half, scores), axis=1)
    return np.float32(np.concatenate((rows, rows * 0.99))[None])


def yolo5(things=THINGS, **more):
    return model({"output0": yolo5_values(things)}, **more)


def yolo5_old():
    """As up to v6.1, with the raw values of the three grids."""
    sides = {"339": 8, "391": 16, "443": 32}
    grids = {
        name: np.ones((1, 3, HEIGHT // side, WIDTH // side, 5 + CLASSES), np.float32)
        for name, side in sides.items()
    }
    return model({"output": yolo5_values(), **grids})


def yolo_end2end(things=THINGS, **more):
    rows = np.zeros((10, 6), np.float32)
    rows[: len(things), :4] = corners("centred", things)
    rows[: len(things), 4:] = [(thing.score, thing.kind) for thing in things]
    return model({"output0": rows[None]}, **more)


def yolox(things=THINGS, **more):
    grids = [(HEIGHT // stride, WIDTH // stride, stride) for stride in (8, 16, 32)]
    rows = np.zeros((sum(high * wide for high, wide, _ in grids), 5 + CLASSES), np.float32)
    start = 0
    for high, wide, stride in grids:
        for thing, (x, y, width, height) in zip(
            things, centres(corners("top left", things)), strict=True
        ):
            column, row = int(x / stride), int(y / stride)
            rows[start + row * wide + column] = [
                x / stride - column,
                y / stride - row,
                np.log(width / stride),
                np.log(height / stride),
                1.0,
                *scored([thing])[0],
            ]
        start += high * wide
    return model({"output": rows[None]}, **more)


def queries(things, name, boxes_name, values):
    """Return the outputs of a DETR with some queries that found nothing."""
    boxes = np.full((1, len(things) + 2, 4), 0.5, np.float32)
    boxes[0, : len(things)] = centres(np.array([thing.box for thing in things]))
    return {name: np.float32(values[None]), boxes_name: boxes}


def detr(things=THINGS, **more):
    shares = np.full((len(things) + 2, CLASSES + 1), 1e-4, np.float32)
    for number, thing in enumerate(things):
        shares[number, thing.kind] = thing.score
    shares[:, -1] = 1 - shares[:, :-1].sum(axis=1)
    return model(queries(things, "logits", "pred_boxes", np.log(shares) + 3), **more)


def rfdetr(things=THINGS, columns=CLASSES + 1, **more):
    """One column is no class: the last one, or the first in models that count from 1."""
    scores = np.concatenate((scored(things, columns), np.full((2, columns), 0.01)))
    return model(queries(things, "labels", "dets", np.log(scores / (1 - scores))), **more)


def rtdetr(things=THINGS, classes=CLASSES, **more):
    scores = np.concatenate((scored(things, classes), np.full((2, classes), 0.01)))
    return model(queries(things, "logits", "pred_boxes", np.log(scores / (1 - scores))), **more)


def rtdetr_yolo(things=THINGS, **more):
    """As Ultralytics exports it since 8.4.60."""
    rows = np.zeros((1, len(things) + 2, 6), np.float32)
    rows[0, :, :4] = queries(things, "scores", "boxes", np.zeros(1))["boxes"][0]
    rows[0, : len(things), 4:] = [(thing.score, thing.kind) for thing in things]
    return model({"output0": rows}, **more)


def rtdetr_yolo_old(things=THINGS, classes=CLASSES):
    """With the scores of all classes, as before."""
    boxes = queries(things, "scores", "boxes", np.zeros(1))["boxes"][0]
    scores = np.concatenate((scored(things, classes), np.full((2, classes), 0.01)))
    return model({"output0": np.float32(np.concatenate((boxes, scores), axis=1)[None])})


def dfine(things=THINGS, **more):
    """The boxes refer to the size in the second input, width before height."""
    boxes = np.array([[thing.box for thing in things]], np.float32)
    nodes = [
        helper.make_node("Cast", ["orig_target_sizes"], ["size"], to=TensorProto.FLOAT),
        helper.make_node("Concat", ["size", "size"], ["sides"], axis=1),
        helper.make_node("Constant", [], ["shares"], value=numpy_helper.from_array(boxes)),
        helper.make_node("Mul", ["shares", "sides"], ["boxes"]),
    ]
    outputs = {
        "labels": np.array([[thing.kind for thing in things]], np.int64),
        "boxes": boxes,
        "scores": np.array([[thing.score for thing in things]], np.float32),
    }
    size = helper.make_tensor_value_info("orig_target_sizes", TensorProto.INT64, [1, 2])
    return model(outputs, nodes=nodes, inputs=[size], **more)


def brightest():
    """Return a `yolo` file that always finds one object, and scores it by the brightest pixel."""
    box = np.array([WIDTH / 2, HEIGHT / 2, 40, 40], np.float32).reshape(1, 4, 1)
    nodes = [
        helper.make_node("ReduceMax", ["images"], ["value"], axes=[1, 2, 3], keepdims=0),
        helper.make_node("Constant", [], ["one"], value=numpy_helper.from_array(np.ones(3, int))),
        helper.make_node("Reshape", ["value", "one"], ["score"]),
        helper.make_node("Constant", [], ["box"], value=numpy_helper.from_array(box)),
        helper.make_node("Concat", ["box", "score"], ["output0"], axis=1),
    ]
    return model({"output0": np.zeros((1, 5, 1), np.float32)}, nodes=nodes)


def brightest_rfdetr():
    """Return an `rfdetr` file that always finds one object, whose score is 0.93 if a pixel is white."""
    nodes = [
        helper.make_node("ReduceMax", ["images"], ["value"], axes=[1, 2, 3], keepdims=0),
        helper.make_node("Constant", [], ["one"], value=numpy_helper.from_array(np.ones(3, int))),
        helper.make_node("Reshape", ["value", "one"], ["score"]),
        helper.make_node("Neg", ["score"], ["nothing"]),
        helper.make_node("Concat", ["score", "nothing"], ["labels"], axis=2),
    ]
    boxes = np.full((1, 1, 4), 0.5, np.float32)
    return model({"labels": np.zeros((1, 1, 2), np.float32), "dets": boxes}, nodes=nodes)


GRAPHS = {
    "yolo": yolo,
    "yolo5": yolo5,
    "yolo-end2end": yolo_end2end,
    "yolox": yolox,
    "detr": detr,
    "rfdetr": rfdetr,
    "rtdetr": rtdetr,
    "rtdetr-yolo": rtdetr_yolo,
    "dfine": dfine,
}
