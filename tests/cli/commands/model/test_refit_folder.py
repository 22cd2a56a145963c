"""`flockmq model refit --examples`, which needs no device."""

import json
import shutil

import msgspec
import numpy as np
import pytest

from flockmq.cli.commands.model.learning import refit_folder
from flockmq.models.packing.builder import load
from flockmq_agent.engine.model_options import Classes
from flockmq_agent.models.packages.package import read_package
from tests.features.learning.refit.classifiers import (
    MODEL_OPTIONS,
    accuracy,
    onnx,
    package,
    pictures,
    tflite,
)

cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

FOLDERS = ("Cat", "puppy", "fox", "owl")


def save(folder, count, classes=None):
    for number, (picture, best) in enumerate(zip(*pictures(count, 3, classes), strict=True)):
        (folder / FOLDERS[best]).mkdir(parents=True, exist_ok=True)
        cv2.imwrite(str(folder / FOLDERS[best] / f"{number:03}.PNG"), picture[..., ::-1])


@pytest.fixture
def refit(tmp_path, call, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(*more, file=None, options=MODEL_OPTIONS):
        package(tmp_path, file or tflite("int8"), options=options)
        code, out, err = call(
            "model", "refit", "small-1", "--version", "2", "--examples", "photos", *more
        )
        return code, out, " ".join(err.split())

    return run


@pytest.mark.slow
@pytest.mark.parametrize("file", [lambda: tflite("int8"), onnx])
def test_folder_gives_a_better_version_with_the_accuracy_that_is_stated(tmp_path, refit, file):
    save(tmp_path / "photos", 175)
    (tmp_path / "photos/fox/.DS_Store").touch()
    (tmp_path / "photos/notes.txt").touch()

    code, out, said = refit("--json", file=file())

    assert code == 0, said
    old, new = (read_package(tmp_path / f"small-{each}") for each in (1, 2))
    kind, told = new.draft.variants[0].kind, json.loads(out)["accuracy"]
    before, after = (accuracy(load(each.read(kind), "it", kind)) for each in (old, new))
    assert before + 0.2 < after and told["low"] <= after <= told["high"]
    assert "on 175 examples" in said and "95% confidence" in said and "forget" not in said
    assert 'not used: files outside the folders of classes: "notes.txt"' in said


@pytest.mark.slow
def test_labels_for_some_classes_get_a_warning_before_the_package(tmp_path, refit):
    save(tmp_path / "photos", 120, [0, 2, 3])

    code, out, _ = refit()

    said = " ".join(out.split())
    assert code == 0
    assert said.index('forget the other classes: "dog"') < said.index("created small-2")


@pytest.mark.slow
def test_labels_that_teach_nothing_give_no_package(tmp_path, refit):
    save(tmp_path / "photos", 400)
    for path, best in zip(
        sorted((tmp_path / "photos").glob("*/*")), np.arange(400) % 4, strict=True
    ):
        path.rename(tmp_path / "photos" / FOLDERS[best] / path.name)

    code, _, said = refit()

    assert code and "nothing was written: it has not improved on the held-back examples" in said


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("spoil", "sentence"),
    [
        (lambda at: (at / "fox/Thumbs.db").touch(), "Thumbs.db is not a supported file type"),
        (lambda at: (at / "fox/more").mkdir(), "more is a folder; put the examples directly into"),
        (lambda at: (at / "fox/cut.jpg").write_bytes(b"\xff\xd8"), "cut.jpg is not an image"),
        (lambda at: [each.unlink() for each in (at / "owl").iterdir()], "photos/owl is empty"),
        (lambda at: (at / "owl").rename(at / "owls"), 'such folder in photos, as "owls" to "owl"'),
        (lambda at: [shutil.rmtree(each) for each in at.iterdir()], "photos has no folders"),
        (shutil.rmtree, "photos cannot be read"),
        (lambda _: None, "there are 12 usable examples, and a refit needs 100"),
    ],
)  # fmt: skip
def test_bad_folder_gets_one_sentence(tmp_path, refit, spoil, sentence):
    save(tmp_path / "photos", 12)
    spoil(tmp_path / "photos")

    code, out, said = refit()

    assert code and sentence in said and not out
    assert not (tmp_path / "small-2").exists()


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({"classes": None}, "no names for its classes; pack it with --labels"),
        ({"pixels": None}, "pack it with --mean and --deviation"),
        ({"classes": Classes.of(0, ["cat", "puppy", "fox, owl", "owl, bird"])}, 'of the model are called "owl"'),
    ],
)  # fmt: skip
def test_package_that_cannot_read_the_folder_gets_one_sentence(tmp_path, refit, change, sentence):
    save(tmp_path / "photos", 12)

    code, _, said = refit(options=msgspec.structs.replace(MODEL_OPTIONS, **change))

    assert code and sentence in said


def test_underscore_in_a_folders_name_stands_for_a_space(tmp_path, refit):
    save(tmp_path / "photos", 12)
    (tmp_path / "photos/puppy").rename(tmp_path / "photos/dog,_puppy")

    assert "there are 12 usable examples" in refit()[2]


def test_too_many_files_are_refused_at_once(tmp_path, refit, monkeypatch):
    monkeypatch.setattr(refit_folder, "FILES_MAX", 11)
    save(tmp_path / "photos", 12)

    assert "has 12 files, and the limit is 11" in refit()[2]
