import msgspec
import numpy as np
import pytest

from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.next_version import check_layers, next_version
from flockmq.models.packing.case_file import read_cases
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.packages.package import read_package, write_package
from tests.features.learning.refit.classifiers import (
    FEATURES,
    NAMES,
    SHAPE,
    onnx,
    package,
    tflite,
)
from tests.support.paths import ROOT
from tests.support.program import assert_one_line, output_of, run_cli

CAT = np.array([0])


def favouring(bias):
    return np.r_[np.zeros(FEATURES), bias][None]


@pytest.mark.slow
def test_both_files_change_and_the_compiled_one_is_left_out(tmp_path):
    compiled = (ROOT / "tests/data/models/unknown_operator.tflite").read_bytes()
    old = package(tmp_path, tflite(), onnx(), compiled)
    assert check_layers(old) == (4, FEATURES)
    assert version_id(old.draft) == version_id(package(tmp_path, tflite(), version="3").draft)

    new = next_version(old, "2", CAT, favouring(3.0))

    assert [each.kind for each in new.draft.variants] == [Kind.TFLITE, Kind.ONNX]
    assert [each.content.size_bytes < 1_000 for each in new.draft.deltas] == [True, True]
    assert (new.draft.options, new.draft.rollout) == (old.draft.options, old.draft.rollout)
    assert new.draft.sample.expected[0] > old.draft.sample.expected[0]


@pytest.mark.slow
def test_stages_are_cut_again(tmp_path):
    (tmp_path / "small.tflite").write_bytes(tflite("int8"))
    (tmp_path / "labels.txt").write_text("\n".join(NAMES))
    words = "model pack small.tflite --name small --version 1 --task animals --labels labels.txt --cut features"
    output_of(*words.split(), "--stage", "see:sensor", "--stage", "name", cwd=tmp_path)
    old = read_package(tmp_path / "small-1")

    new = next_version(old, "2", CAT, favouring(3.0))

    write_package(tmp_path / "small-2", new.draft, new.contents, new.deltas, new.stages)
    output_of("model", "verify", tmp_path / "small-2")
    assert new.draft.stages[0] == old.draft.stages[0]
    assert new.draft.stages[1].id != old.draft.stages[1].id


def test_change_that_fails_a_case_gives_no_version(tmp_path):
    grey = np.zeros(SHAPE, int).ravel().tolist()
    path = tmp_path / "cases.toml"
    path.write_text(
        f'[[case]]\nname = "grey"\ninputs.image = {grey}\nexpect.scores.0 = {{ max = 0.99 }}'
    )
    old = package(tmp_path, tflite(), cases=read_cases(path))

    assert next_version(old, "2", CAT, favouring(-1.0)).draft.cases == old.draft.cases
    with pytest.raises(ModelUnusable, match="grey"):
        next_version(old, "2", CAT, favouring(30.0))


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--version", "1"], "is version 1 already"),
        (["--version", "2" * 33], "--version"),
        (["--version", "2", "-o", "small-1"], "small-1 has a package already"),
    ],
)
def test_mistaken_options_are_refused_before_any_device_is_asked(tmp_path, options, reason):
    package(tmp_path, onnx())

    assert_one_line(run_cli("model", "refit", "small-1", *options, cwd=tmp_path), reason)


def test_package_of_a_detector_is_refused(tmp_path):
    old = package(tmp_path, onnx())
    detection = msgspec.structs.replace(old.draft.detection, format="yolo")
    draft = msgspec.structs.replace(old.draft, detection=detection)

    with pytest.raises(ModelUnusable, match="because it is a detector"):
        check_layers(msgspec.structs.replace(old, draft=draft))
