"""Follows docs/guide/steer.md and docs/features/own-pilot.md on this machine."""

import re
import shlex
import shutil

import numpy as np
import pytest

from tests.cli.apps.swarm.live import own_swarm
from tests.project.docs.guide.car_folder import PAGE, fit_linear_pilot, make_cars, save_pilot
from tests.project.docs.guide.terminal import TORCH_PYTHON, printed_line, shell
from tests.project.docs.pages import blocks, commands, edit, section
from tests.support.paths import ROOT
from tests.support.program import flockmq

OWN_PILOT = "docs/features/own-pilot.md"


def assert_quoted(heading, output, *texts):
    """Check that a section tells the reader to expect these texts, and that they were printed."""
    for text in texts:
        assert f"`{text}`" in section(PAGE, heading)
        assert text in output


def train_with_pytorch(folder, line):
    shutil.copy(ROOT / "deploy/car/train.py", folder)
    printed = shell(line.replace("python", shlex.quote(TORCH_PYTHON), 1), folder)
    assert printed.endswith(f"saved {line.split()[-1]}\n")


def train_linear(folder, line):
    fit_linear_pilot(*(folder / name for name in line.split()[-2:]))


@pytest.fixture
def folder(tmp_path):
    shell(blocks(PAGE, "Make the cars")[0].text, tmp_path)
    make_cars(tmp_path / "my-car")
    return tmp_path / "my-car"


def test_page_is_short():
    assert len((ROOT / PAGE).read_text().split()) <= 1600


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "train",
    [
        train_linear,
        pytest.param(
            train_with_pytorch,
            marks=pytest.mark.skipif(not TORCH_PYTHON, reason="needs tools/check_pytorch.sh"),
        ),
    ],
)
def test_cars_steer_by_their_videos_with_a_pilot_that_a_drive_has_trained(folder, train):
    run, *drive = commands(PAGE, "Record a drive")
    assert run == "flockmq swarm run ."
    with own_swarm(folder) as swarm:
        printed = swarm.read("has no drive-1", "this is r1", "this is r2", "swarm stop")
        no_pilot = "has no drive-1.tflite or drive-1.onnx"
        assert_quoted("Record a drive", printed, no_pilot, "steering 0.0, throttle 0.0")
        for line in drive:
            shell(
                line.replace("1901", str(swarm.port)).replace("1902", str(swarm.port + 1)), folder
            )
            if line.startswith("echo"):
                steering, throttle = map(float, line.split()[1:3])
                swarm.read(
                    *(f"{car} | steering {steering}, throttle {throttle}" for car in ("r1", "r2"))
                )

        exported = shell(blocks(PAGE, "Export the drive")[0].text, folder)
        assert_quoted(
            "Export the drive", exported, "inputs/image: uint8", "labels/command: float32"
        )
        train(folder, commands(PAGE, "Train a pilot")[-1])
        assert_quoted("Train a pilot", swarm.read("runs version 1"), "runs version 1 of drive")

        score, hand_over = commands(PAGE, "Score it, and let it drive")
        scored = shell(score, folder)
        words = "mean error", "always predicting the labels' mean"
        assert_quoted("Score it, and let it drive", scored, *words)
        error, baseline = map(float, re.findall(r"(?:error|gives) \[([^,]+),", scored))
        assert error < baseline / 10
        shell(hand_over, folder)
        swarm.read("r1 | steering -0.5, throttle 0.3", "r2 | steering 0.5, throttle 0.3")

        with np.load(folder / "drive.npz") as export:
            faster = {**export, "labels/command": export["labels/command"] * np.float32([1, 2])}
        np.savez(folder / "drive.npz", **faster)
        training, *comparison = commands(PAGE, "Roll out version 2")
        train(folder, training)
        printed += swarm.read("drive-2 --host")
        assert shell("\n".join(comparison), folder).count("mean error") == 2
        published = flockmq(*printed_line(printed, "drive-2"))
        assert_quoted("Roll out version 2", published.out, "2 devices running it")
        swarm.read("r1 | steering -0.5, throttle 0.6", "r2 | steering 0.5, throttle 0.6")

        (folder / "stick.txt").write_text("0.1 0.1")
        swarm.read("r1 | steering 0.1", "r2 | steering 0.1")
        assert flockmq(*printed_line(printed, "swarm stop")).code == 0
        stopping = swarm.read("r1 | steering 0.0", "r2 | steering 0.0")
        assert "throttle 0.6" not in stopping
    shell("pytest", folder)


def save_constant_pilot(folder, image, **outputs):
    """Save a pilot for scaled floats whose outputs are their given rows, times the image's brightest value."""
    declared = ", ".join(f"float[1, {len(row)}] {name}" for name, row in outputs.items())
    products = " ".join(f"{name} = Mul(white, {name}_row)" for name in outputs)
    graph = f"{{ white = ReduceMax<keepdims = 0>({image}) {products} }}"
    (folder / "drive-1.toml").write_text(blocks(OWN_PILOT)[0].text)
    save_pilot(
        folder / "drive-1.onnx",
        f"pilot (float[1, 120, 160, 3] {image}) => ({declared}) {graph}",
        **{f"{name}_row": [row] for name, row in outputs.items()},
    )
    (folder / "stick.txt").write_text("")


@pytest.mark.long
@pytest.mark.parametrize("outputs", [{"output_0": [0.5, 0.5]}, {"command": [0.5]}], ids=str)
def test_pilot_with_other_outputs_is_explained_and_leaves_the_joystick_working(folder, outputs):
    save_constant_pilot(folder, "image", **outputs)
    with own_swarm(folder, "--devices", 1) as swarm:
        printed = swarm.read("version 1 cannot drive: agent.py, line")
        assert ("use one of ['output_0']" in printed) == ("output_0" in outputs)
        (folder / "stick.txt").write_text("0.1 0.2")
        printed += swarm.read("steering 0.1, throttle 0.2")
    assert printed.count("cannot drive") == printed.count("this is r1") == 1


@pytest.mark.long
def test_pilot_with_the_names_of_donkeycar_drives(folder):
    (line,) = re.findall(r"`(steering, throttle = .*?)`", section(OWN_PILOT, "Other frameworks"))
    edit(folder / "agent.py", 'steering, throttle = result.outputs["command"]', line)
    edit(folder / "rover.toml", "inputs.image", "inputs.img_in")
    save_constant_pilot(folder, "img_in", n_outputs0=[-0.4], n_outputs1=[0.2])
    with own_swarm(folder, "--devices", 1) as swarm:
        swarm.read("steering -0.4, throttle 0.2")
