"""Packages with files of several kinds: which are tested, and what is reported about the others."""

import pickle
import sys
import threading

import pytest

from bench.models.onnx_file import dense
from flockmq.cli.commands.doctor.device_toml import check_models
from flockmq.models.packing.builder import (
    VersionDescription,
    check_sample,
    load,
    pack,
)
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages import package_folder
from flockmq_agent.models.packages.package import read_package, write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from tests.agent.engine import tiny_models
from tests.agent.models.follow import DATA
from tests.support.paths import SHIPPED_MODELS

DESCRIBED = VersionDescription("x", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
TFLITE = (DATA / "dense.tflite").read_bytes()
FORECASTER = (SHIPPED_MODELS / "forecaster-2/forecaster.tflite").read_bytes()
COMPILED = TFLITE + b"edgetpu-custom-op"


@pytest.fixture
def onnx():
    if not Kind.ONNX.is_installed:
        pytest.skip("no ONNX Runtime; 32-bit systems have no wheel of it")
    return dense(tiny_models.WEIGHTS, tiny_models.BIAS)


def test_onnx_file_with_the_same_weights_passes_the_sample(onnx):
    draft, contents = pack(DESCRIBED, [("a.tflite", TFLITE), ("a.onnx", onnx)])
    for kind in (Kind.TFLITE, Kind.ONNX):
        reported = check_sample(draft, kind, contents[kind], str(kind))
        assert reported.startswith("the sample's output is off by ")


def test_onnx_file_with_other_weights_is_refused_with_advice(onnx):
    other = dense(tiny_models.OTHER_WEIGHTS, tiny_models.OTHER_BIAS)
    draft, contents = pack(DESCRIBED, [("a.tflite", TFLITE), ("a.onnx", other)])
    with pytest.raises(
        ModelUnusable, match=r"a\.onnx: the sample's output is off by .* with --tolerance \d"
    ):
        check_sample(draft, Kind.ONNX, contents[Kind.ONNX], "a.onnx")


def test_package_may_have_only_an_onnx_file(onnx):
    draft, contents = pack(DESCRIBED, [("a.onnx", onnx)])
    assert draft.inputs[0].shape == (1, 4)
    assert draft.tensor_names == (("x", "y"),)
    assert draft.outputs[0].shape == (1, 3)
    assert "output is off by 0;" in check_sample(draft, Kind.ONNX, contents[Kind.ONNX], "a.onnx")


@pytest.mark.slow
def test_first_names_are_those_that_settings_use():
    """Files that Keras exports call an input `serving_default_x:0`, and `x` in their signature."""
    data = FORECASTER.replace(b"history", b"tensor:", 1)
    names = pack(DESCRIBED, [("a.tflite", data)])[0].tensor_names
    backend = load(data, "a.tflite")
    assert names[0] == (backend.input.name, "standing")
    assert {taken for taken, _ in names} == {"history", "tensor:"}


def test_onnx_file_is_described_but_not_tested_without_onnx_runtime(monkeypatch):
    monkeypatch.setitem(sys.modules, "onnxruntime", None)
    draft, contents = pack(DESCRIBED, [("a.tflite", TFLITE), ("a.onnx", b"anything")])
    reported = check_sample(draft, Kind.ONNX, contents[Kind.ONNX], "a.onnx")
    assert reported.startswith("not tried here: ONNX Runtime does not work here")
    with pytest.raises(
        ModelUnusable, match=r"a\.onnx is not a TFLite file; as an ONNX file: ONNX Runtime"
    ):
        pack(DESCRIBED, [("a.onnx", b"anything")])


def test_model_that_was_not_exported_is_refused_with_advice(onnx):
    with pytest.raises(ModelUnusable, match="export the model to ONNX or TFLite"):
        pack(DESCRIBED, [("a.joblib", pickle.dumps({"weights": [1.5]}))])


def test_untested_edge_tpu_file_is_reported():
    draft, contents = pack(DESCRIBED, [("c.tflite", COMPILED), ("a.tflite", TFLITE)])
    assert [variant.kind for variant in draft.variants] == [Kind.EDGETPU, Kind.TFLITE]
    reported = check_sample(draft, Kind.EDGETPU, contents[Kind.EDGETPU], "c.tflite")
    assert "compiled for an Edge TPU" in reported
    assert "--canary-share" in reported
    with pytest.raises(ModelUnusable, match="none of these files runs on the CPU"):
        pack(DESCRIBED, [("c.tflite", COMPILED)])


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (
            {"version": "8d3f0c2b7a1e4f5968d3f0c2b7a1e4f5968d3f0c"},
            "--version has more than 32 char",
        ),
        ({"version": ""}, "--version is empty"),
        ({"task": "x" * 65}, "--task has more than 64 characters"),
        ({"seed": 2**60}, "--seed must be <= "),
    ],
)
def test_invalid_package_is_not_written(tmp_path, fields, reason):
    draft, contents = pack(DESCRIBED._replace(**fields), [("a.tflite", TFLITE)])
    with pytest.raises(ModelUnusable, match=reason) as reported:
        write_package(tmp_path / "made", draft, contents)
    assert "`" not in str(reported.value)
    assert not (tmp_path / "made").exists()


def test_unreadable_package_is_ignored_and_others_are_served(tmp_path, caplog):
    write_package(tmp_path / "good", *pack(DESCRIBED, [("a.tflite", TFLITE)]))
    (tmp_path / "bad").mkdir()
    (tmp_path / "bad" / "package.json").write_text("{")
    files = PackageFolder(str(tmp_path))
    assert [package.draft.name for package in files.packages] == ["x"]
    assert "not a valid model package" in caplog.text
    assert check_models(str(tmp_path)).state == "warn"
    (tmp_path / "good" / "package.json").unlink()
    assert PackageFolder(str(tmp_path)).packages == []


def test_folder_that_cannot_be_read_is_reported_with_the_reason(tmp_path):
    (tmp_path / "endless").symlink_to("endless")
    with pytest.raises(ModelMissing, match="endless cannot be read: Too many levels of symbolic"):
        PackageFolder(str(tmp_path / "endless"))
    with pytest.raises(ModelMissing, match="xxx cannot be read: File name too long"):
        PackageFolder(str(tmp_path / ("x" * 300)))
    (problem,) = PackageFolder(str(tmp_path / "missing")).problems
    assert "missing contains no model package, so versions come from other devices" in problem


def test_package_with_a_link_that_cannot_be_followed_is_ignored(tmp_path):
    for name in ("good", "linked"):
        write_package(tmp_path / name, *pack(DESCRIBED, [("a.tflite", TFLITE)]))
    (tmp_path / "linked" / "x.tflite").unlink()
    (tmp_path / "linked" / "x.tflite").symlink_to("x" * 300)
    files = PackageFolder(str(tmp_path))
    assert [package.folder.name for package in files.packages] == ["good"]
    assert "linked" in files.problems[0]
    assert "x.tflite" in files.problems[0]


def test_file_is_found_while_another_thread_scans_the_folder(tmp_path, monkeypatch):
    draft, contents = pack(DESCRIBED, [("a.tflite", TFLITE)])
    for name in ("first", "second"):
        write_package(tmp_path / name, draft, contents)
    files, read, scanning = PackageFolder(str(tmp_path)), package_folder.read_package, []

    def read_slowly(directory):
        package = read(directory)
        if not scanning:
            scanning.append(directory)
            thread = threading.Thread(target=files.holds, args=("1" * 64,))
            thread.start()
            thread.join()
        return package

    monkeypatch.setattr(package_folder, "read_package", read_slowly)
    assert not files.holds("0" * 64)
    assert len(files.packages) == 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_package_saved_by_windows_is_read(tmp_path, encoding):
    write_package(tmp_path, *pack(DESCRIBED, [("a.tflite", TFLITE)]))
    path, before = tmp_path / "package.json", read_package(tmp_path)
    path.write_bytes(path.read_text().replace("\n", "\r\n").encode(encoding))
    assert read_package(tmp_path) == before
