"""docs/features/coral.md runs as printed from the download on, with a small model, and without an Edge TPU."""

import subprocess

import numpy as np
import pytest

from tests.agent.inference import model_kinds as kinds
from tests.project.docs.pages import blocks, running_on
from tests.support.networks import two_machines
from tools.tflite_builder import Builder

PAGE = "docs/features/coral.md"
STAND_INS = """
HOME=$PWD
wget() { for address; do cp ~/published/"${address##*/}" .; done; }
sudo() { "${@/\\/var\\/lib\\/flockmq/$HOME/service}"; }
chown() { :; }
systemctl() { :; }
"""


def write_published_files(folder):
    cv2 = pytest.importorskip("cv2")
    graph, form = Builder(), {"dtype": np.uint8, "quantised": (1 / 128, 128)}
    x, y = graph.tensor("input", (1, 8, 8, 3), **form), graph.tensor("scores", (1, 3), **form)
    graph.operator(kinds.OPERATOR.CUSTOM, [x], [y], custom="edgetpu-custom-op")
    folder.mkdir()
    (folder / "mobilenet_v1_0.75_192_quant_edgetpu.tflite").write_bytes(graph.finish([x], [y]))
    (folder / "mobilenet_v1_0.75_192_quant.tflite").write_bytes(kinds.tflite_colour_means())
    (folder / "imagenet_labels.txt").write_text("hotdog\nlime\njay\n")
    cv2.imwrite(str(folder / "hot_dog.jpg"), np.full((48, 64, 3), (0, 100, 250), np.uint8))


def test_every_block_is_valid_bash():
    for block in blocks(PAGE) + blocks("docs/guide/boards.md", "Connect the camera and the Coral"):
        if block.language == "sh":
            subprocess.run(["bash", "-n", "-c", block.text], check=True)


@pytest.mark.long
def test_first_device_of_a_fleet_classifies_the_picture(tmp_path):
    fetch = blocks(PAGE, "3. Install flockmq, and fetch a model")[1].text
    (start,), (classify,) = (
        blocks(PAGE, "4. Start the device"),
        blocks(PAGE, "5. Classify an image"),
    )
    with two_machines(tmp_path) as (pi, _):
        write_published_files(pi.folder / "published")
        (pi.folder / "service").mkdir()
        assert "Edge TPU" in pi.shell(f"{STAND_INS}{fetch.strip()} || [ $? = 1 ]")
        pi.shell(f"{STAND_INS}cd fleet\n{start.text}")
        with running_on(pi, "flockmq run --config service/device.toml"):
            shown = pi.shell(f"cd fleet\n{classify.text}kill %1 || true")
    assert '"best":"hotdog' in shown.replace(" ", "")
    assert "Edge TPU" in shown.partition("hotdog")[2]
