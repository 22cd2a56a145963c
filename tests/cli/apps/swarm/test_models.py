"""How the versions in a swarm's folder are found, and `flockmq swarm publish`."""

import asyncio
import json
import shutil
import subprocess
import sys

import pytest

from flockmq import ConfigError
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.pack_options import PackOptions
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.cli.commands.swarm import compared_versions, publish
from flockmq.models.publishing.lineage import Lineage
from flockmq.testing import LocalFleet
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.packages.package import read_package
from tests.project.docs.pages import append
from tests.support.paths import ROOT
from tests.support.program import assert_one_line, output_of, run_cli

CAMERA = '[[sensor]]\nname = "front"\nsource = 0\ndetector = "detect"\n'


@pytest.fixture
def folder(tmp_path):
    create_swarm(tmp_path / "my [first] farm", "farm", 1)
    return tmp_path / "my [first] farm"


def models_with(folder, *files, settings=""):
    append(folder / "rover.toml", settings)
    for name in files:
        (folder / name).touch()
    return SwarmFolder(folder).models()


def test_versions_are_in_order_with_all_their_files(folder):
    files = (
        "drive-10.onnx",
        "drive-2.onnx",
        "drive-2_edgetpu.tflite",
        "drive-0.txt",
        "._drive-1.tflite",
    )
    models = models_with(
        folder, *files, "drive-eyes-0.onnx", settings='[share]\nmodels = ["drive-eyes"]'
    )
    found = [(version.model, version.name, len(version.files)) for version in models.versions()]
    assert found == [
        ("drive-eyes", "0", 1),
        ("drive", "1", 1),
        ("drive", "2", 3),
        ("drive", "10", 1),
    ]
    assert models.misnamed() == []


@pytest.mark.parametrize(
    "stem",
    [
        "drive-best",
        "drive-1-old",
        "drive-1 copy",
        "drive-0 (1)",
        "drive-1_edgetpu copy",
        "drive_v0",
        "model",
        "Drive-0",
        "drive-",
    ],
)
def test_stray_file_is_named_and_is_not_the_first_version(folder, stem):
    (folder / "drive-1.tflite").unlink()
    models = models_with(folder, f"{stem}.tflite")
    assert models.lowest("drive").files == [folder / "drive-2.tflite"]
    (warning,) = models.misnamed()
    assert warning.startswith(f"{stem}.tflite ")
    assert "NAME-VERSION.tflite" in warning


def test_compiled_file_alone_is_no_version(folder):
    models = models_with(folder, "drive-0_edgetpu.tflite")
    assert [version.name for version in models.versions()] == ["1", "2"]
    assert "does not contain drive-0.tflite" in models.misnamed()[0]


def test_versions_may_have_any_name_as_in_earlier_releases(folder):
    models = models_with(folder, "drive-best.onnx", "drive-best copy.onnx")
    assert models.find("best copy").files == [folder / "drive-best copy.onnx"]
    for file in folder.glob("*.tflite"):
        file.unlink()
    assert models.lowest("drive").name == "best"


def test_file_that_the_settings_name_is_not_misnamed(folder):
    camera = '[sensor]\nsource = 0\nmodel = "ssd.tflite"'
    assert models_with(folder, "ssd.tflite", settings=camera).misnamed() == []


def test_version_is_found_as_people_type_it(folder):
    models = models_with(folder, "detect-2.onnx", settings=CAMERA)
    for text in ("2", "drive-2", "drive-2.tflite", f"{folder}/drive-2.tflite"):
        assert models.find(text).stem == "drive-2"
    assert models.find("detect-2").files == [folder / "detect-2.onnx"]
    for text in ("detect", "", "detekt-2", "elsewhere/drive-2.tflite"):
        with pytest.raises(ConfigError, match="has detect-2, drive-1, drive-2"):
            models.find(text)


def test_detector_of_a_helper_is_published_only_by_name(folder):
    assert models_with(folder, "detect-1.onnx", settings=CAMERA).on_rovers == ("detect", "drive")
    models = models_with(folder, settings="[ask]")
    assert (models.on_rovers, models.find("detect-1").name) == (("drive",), "1")


@pytest.mark.parametrize("keys", ['[share]\nmodels = ["detect"]', 'model = "drive-1.tflite"'])
def test_folder_of_an_earlier_release_need_not_hold_its_detector(folder, keys):
    assert models_with(folder, settings=CAMERA + keys).required == ("drive",)


def test_version_takes_its_own_cases_or_else_the_common_ones(folder):
    models = models_with(folder, "cases-2.toml", "detect-2.onnx", settings=CAMERA)
    cases = [models.pack_options(models.find(text)).cases for text in ("1", "2", "detect-2")]
    assert cases == [f"{folder}/cases.toml", f"{folder}/cases-2.toml", ""]
    (folder / "cases.toml").unlink()
    assert not models.pack_options(models.find("1")).cases


def test_detector_has_its_own_keys_or_else_those_of_its_cameras(folder):
    def keys(text):
        return models.pack_options(models.find(text))

    camera = CAMERA + 'format = "yolox"\nlabels = "coco.txt"'
    models = models_with(folder, "detect-1.onnx", "detect-2.onnx", "coco.txt", settings=camera)
    (folder / "detect-2.toml").write_text('\ufeffformat = "yolo"\r\nsize = [640.0, 360]')
    assert keys("detect-1") == PackOptions("yolox", f"{folder}/coco.txt")
    assert keys("detect-2") == PackOptions("yolo", f"{folder}/coco.txt", (640, 360))

    models = models_with(folder, settings=CAMERA.replace("front", "rear") + 'format = "detr"')
    assert keys("detect-2").format == "yolo"
    with pytest.raises(ConfigError, match='differ in "format"'):
        keys("detect-1")
    (folder / "detect-2.toml").write_text('lables = "coco.txt"')
    with pytest.raises(ConfigError, match=r"detect-2\.toml: .*lables"):
        keys("detect-2")
    (folder / "detect-2.toml").write_text("size = [640, 0]")
    with pytest.raises(ConfigError, match=r"detect-2\.toml: .*size.* >= 1"):
        keys("detect-2")


@pytest.mark.slow
def test_compiled_file_labels_and_format_are_in_the_package(folder, monkeypatch):
    drafts = []
    nothing = Lineage("detect", FleetSnapshot("farm", "r1", {}), Signer(None, {}))
    monkeypatch.setattr(compared_versions, "fetch_lineage", lambda *_: nothing)
    monkeypatch.setattr(
        publish, "publish", lambda path, *_: drafts.append(read_package(folder / path).draft)
    )
    for suffix in (".tflite", "_edgetpu.tflite"):
        shutil.copy(ROOT / f"tests/data/models/detector{suffix}", folder / f"detect-1{suffix}")
    (folder / "names").write_text("person\ndog\ncar")
    append(folder / "rover.toml", CAMERA + 'labels = "names"')
    assert "model publish" not in output_of("swarm", "publish", folder, "detect-1")
    (draft,) = drafts
    assert {variant.kind for variant in draft.variants} == {"tflite", "edgetpu"}
    assert (draft.detection.format, draft.detection.labels) == ("ssd", ("person", "dog", "car"))

    append(folder / "rover.toml", 'format = "yolo"')
    assert_one_line(run_cli("swarm", "publish", folder, "detect-1"), "in detect-1.toml for this")


@pytest.mark.slow
async def test_without_a_version_only_lacking_models_are_published(folder):
    async def published(*arguments):
        command = (
            "swarm",
            "publish",
            folder,
            *arguments,
            "-p",
            device.port,
            "--wait-for",
            1,
            "--json",
        )
        result = await asyncio.to_thread(run_cli, *command)
        assert result.out, result
        return [(each["name"], each["version"]) for each in json.loads(result.out)["published"]]

    (folder / "agent.py").unlink()
    append(folder / "rover.toml", '[share]\nmodels = ["other"]')
    async with LocalFleet(site="farm") as fleet:
        device = await fleet.add_device({"device": "r1", "swarm": folder, "http": {"port": 0}})
        assert await published() == [("drive", "1")]
        assert await published("2") == [("drive", "2")]
        shutil.copy(ROOT / "tests/data/models/dense.tflite", folder / "other-7.tflite")
        assert await published() == [("other", "7")]
        assert await published() == []


WITHOUT_CAMERA = """
import asyncio, sys
from flockmq.testing import LocalSwarm
from flockmq.cli.commands.swarm import publish

async def main():
    async with LocalSwarm(sys.argv[1], devices=1) as swarm:
        await swarm.publish_model("1")
        await swarm.wait_for("r1", "flock/v1/+/inference/r1/drive")

asyncio.run(main())
print("loaded:", [name for name in sys.modules if name.startswith(("cv2", "flockmq.features.cameras"))])
"""


@pytest.mark.long
def test_swarm_without_a_camera_loads_no_code_for_cameras(tmp_path):
    create_swarm(tmp_path / "plain", "orchard", 1)
    command = [sys.executable, "-P", "-c", WITHOUT_CAMERA, tmp_path / "plain"]
    assert "loaded: []" in subprocess.check_output(command, text=True)
