"""Films of a red figure that walks over a background, and a detection model that finds it."""

import cv2
import numpy as np
from onnx import TensorProto, helper, numpy_helper

SIDE = 160
FPS = 5


def finder(side=SIDE):
    """Return a `yolo-end2end` file that finds the box around everything red."""
    steps, constants = [], []

    def constant(name, values):
        constants.append(numpy_helper.from_array(np.asarray(values), name))
        return name

    def step(kind, inputs, output, **more):
        steps.append(helper.make_node(kind, inputs, [output], **more))
        return output

    places = np.arange(side, dtype=np.float32)
    half, one = constant("half", np.float32(0.5)), constant("one", np.float32(1))
    sides = constant("side", np.float32(side))
    step("Split", ["images"], "red", axis=1, num_outputs=3)
    steps[-1].output.extend(["green", "blue"])
    step("Sub", ["red", "green"], "redness")
    step("Greater", ["redness", half], "is_red")
    step("Cast", ["is_red"], "mask", to=TensorProto.FLOAT)
    ends = {}
    for name, axis, shape in (("x", 2, (1, 1, 1, side)), ("y", 3, (1, 1, side, 1))):
        axes = constant(f"{name}_axis", np.array([axis]))
        step("ReduceMax", ["mask", axes], f"{name}_any", keepdims=1)
        for end, values in (("last", places + 1), ("first", side - places)):
            at = constant(f"{name}_{end}_places", values.reshape(shape))
            step("Mul", [f"{name}_any", at], f"{name}_{end}_all")
            step("ReduceMax", [f"{name}_{end}_all"], f"{name}_{end}", keepdims=0)
        ends[name] = step("Sub", [sides, f"{name}_first"], f"{name}_start"), f"{name}_last"
    step("ReduceMax", ["mask"], "score", keepdims=0)
    step("Sub", [one, one], "kind")
    row = [ends["x"][0], ends["y"][0], ends["x"][1], ends["y"][1], "score", "kind"]
    shape = constant("shape", np.array([1, 1, 1]))
    columns = [step("Reshape", [name, shape], f"{name}_column") for name in row]
    step("Concat", columns, "output0", axis=2)
    graph = helper.make_graph(
        steps,
        "finder",
        [helper.make_tensor_value_info("images", TensorProto.FLOAT, [1, 3, side, side])],
        [helper.make_tensor_value_info("output0", TensorProto.FLOAT, [1, 1, 6])],
        constants,
    )
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 18)], ir_version=8)
    return made.SerializeToString()


def picture(foot, size=(240, 320), figure=(0.1, 0.4)):
    """Return a picture, blue first, with the figure's feet at (x, y) in shares of it; None: nobody is there."""
    height, width = size
    shades = np.linspace(90, 140, width, dtype=np.uint8)
    drawn = np.repeat(np.tile(shades, (height, 1))[..., None], 3, axis=2)
    if foot is not None:
        (x, y), (wide, high) = foot, figure
        corners = ((x - wide / 2, y - high), (x + wide / 2, y))
        start, end = ((round(a * width), round(b * height)) for a, b in corners)
        cv2.rectangle(drawn, start, end, (20, 20, 230), -1)
    return drawn


def film(path, feet, fps=FPS, codec="MJPG"):
    """Write a film with the figure at each of these places."""
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter_fourcc(*codec), fps, (320, 240))
    for foot in feet:
        writer.write(picture(foot))
    writer.release()
