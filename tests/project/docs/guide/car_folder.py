"""Follows docs/guide/steer.md, with generated films, and a linear fit in place of the user's training."""

import json
import re

import numpy as np
import onnx.numpy_helper
import onnx.parser

from tests.agent.optional.cameras.scripted import film
from tests.project.docs.pages import blocks, edit

PAGE = "docs/guide/steer.md"
LINEAR_PILOT = """<ir_version: 8, opset_import: ["": 13]>
pilot (float[1, 120, 160, 3] image) => (float[1, 2] command) {
    pixels = Flatten(image)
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
    """Give a new swarm the page's films, settings and programs. The caller has run the page's first commands."""
    _, settings, hardware, functions = blocks(PAGE, "Make the cars")
    film(folder / "r1.mp4", bend(-1), 10, codec="mp4v")
    film(folder / "r2.mp4", bend(1), 10, codec="mp4v")
    rover = folder / "rover.toml"
    rover.write_text(rover.read_text().partition("[floor]")[0] + settings.text)
    (folder / "hardware.py").write_text(hardware.text)
    (folder / "test_swarm.py").write_text(blocks(PAGE, "Test it")[0].text)
    agent = folder / "agent.py"
    edit(agent, "STEP_S = 0.5", "STEP_S = 0.05")
    edit(agent, "            repeat(report_rocks, mqtt, control),\n", "")
    for function in functions.text.strip().split("\n\n\n"):
        head = function.partition("(")[0]
        edit(agent, re.search(rf"(?s){head}\(.*?(?=\n\n\n)", agent.read_text())[0], function)


def train(folder, version, throttle_factor=1):
    """Fit a pilot to the exported drives by least squares, and save it as the page says."""
    texts = [file.read_text() for file in folder.glob("*-inputs.jsonl")]
    lines = [json.loads(line) for text in texts for line in text.splitlines()]
    pictures = np.array([line["inputs"]["image"] for line in lines]).reshape(len(lines), -1)
    commands = np.array([line["labels"]["command"] for line in lines]) * [1, throttle_factor]
    centred = pictures - pictures.mean(0)
    ridge = centred @ centred.T + np.eye(len(lines))
    weights = centred.T @ np.linalg.solve(ridge, commands - commands.mean(0))
    offsets = commands.mean(0) - pictures.mean(0) @ weights
    model = onnx.parser.parse_model(LINEAR_PILOT)
    for name, values in ("weights", weights), ("offsets", offsets):
        model.graph.initializer.append(onnx.numpy_helper.from_array(np.float32(values), name))
    (folder / f"drive-{version}.toml").write_text(blocks(PAGE, "Train a pilot")[1].text)
    (folder / "trained").write_bytes(model.SerializeToString())
    (folder / "trained").rename(folder / f"drive-{version}.onnx")
