"""Follows docs/guide/steer.md, with generated videos, and a linear fit in place of PyTorch."""

import numpy as np
import onnx.numpy_helper
import onnx.parser

from tests.features.cameras.scripted import film
from tests.project.docs.pages import blocks

PAGE = "docs/guide/steer.md"
LINEAR_PILOT = """
pilot (uint8[1, 120, 160, 3] image) => (float[1, 2] command) {
    floats = Cast<to = 1>(image)
    pixels = Flatten(floats)
    command = Gemm(pixels, weights, offsets)
}"""


def bend(direction):
    """Return the frames of a white line that bends to the left (-1) or to the right (1), on a rough floor."""
    rows, columns = np.mgrid[:240, :320]
    frames = []
    for number in range(10):
        floor = np.random.default_rng(number).integers(60, 160, (30, 40, 1), np.uint8)
        line = 160 + 2 * (number - 5) + direction * (240 - rows) ** 2 / 400
        is_line = np.abs(columns - line)[..., None] < 20
        frames.append(np.where(is_line, 255, floor.repeat(8, 0).repeat(8, 1)).repeat(3, 2))
    return frames


def make_cars(folder):
    """Give a new swarm the page's videos, configuration and programs. The caller has run the page's first commands."""
    _, settings, hardware, agent = blocks(PAGE, "Make the cars")
    film(folder / "r1.mp4", bend(-1), 10, codec="mp4v")
    film(folder / "r2.mp4", bend(1), 10, codec="mp4v")
    rover = folder / "rover.toml"
    rover.write_text(rover.read_text().partition("[floor]")[0] + settings.text)
    (folder / "hardware.py").write_text(hardware.text)
    (folder / "test_swarm.py").write_text(blocks(PAGE, "Test it")[0].text)
    (folder / "agent.py").write_text(agent.text)


def save_pilot(file, text, **weights):
    """Save a model in ONNX's text form, so that a running swarm never sees half a file."""
    model = onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["": 13]>\n{text}')
    for name, values in weights.items():
        model.graph.initializer.append(onnx.numpy_helper.from_array(np.float32(values), name))
    file.with_name("trained").write_bytes(model.SerializeToString())
    file.with_name("trained").rename(file)


def fit_linear_pilot(export, file):
    """Fit a pilot to an exported drive by least squares. It has the input and the output of train.py's."""
    with np.load(export) as drive:
        images, commands = drive["inputs/image"], drive["labels/command"]
    rows = images.reshape(len(images), -1) / 255
    centred = rows - rows.mean(0)
    ridge = centred @ centred.T + np.eye(len(rows))
    weights = centred.T @ np.linalg.solve(ridge, commands - commands.mean(0))
    offsets = commands.mean(0) - rows.mean(0) @ weights
    save_pilot(file, LINEAR_PILOT, weights=weights / 255, offsets=offsets)
