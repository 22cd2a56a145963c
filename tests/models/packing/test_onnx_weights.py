"""ONNX models with weights in separate files, as PyTorch writes them."""

import os
import re
import shlex
import subprocess
import sys

import numpy as np
import pytest

from bench.models.onnx_file import FLOAT, dense, model, node, number, part, value
from flockmq.models.packing.onnx_weights import embed_weights
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import find_runtime
from tests.agent.engine import tiny_models

WEIGHTS = tiny_models.WEIGHTS.T.astype("<f4")
BIAS = tiny_models.BIAS.astype("<f4")


def outside(name, values, **where):
    """Return a constant whose values are in another file."""
    described = {"location": "model.onnx.data", **where}
    entries = b"".join(
        part(13, part(1, key) + part(2, str(text))) for key, text in described.items()
    )
    sizes = b"".join(number(1, length) for length in values.shape)
    return sizes + number(2, FLOAT) + part(8, name) + entries + number(14, 1)


def split(**weights):
    """Write the tiny dense layer with its weights in another file, at byte 4, and its bias at the end."""
    where = {"offset": 4, "length": WEIGHTS.nbytes} | weights
    return model(
        [node("MatMul", "xw", "h"), node("Add", "hb", "y")],
        [outside("w", WEIGHTS, **where), outside("b", BIAS, offset=4 + WEIGHTS.nbytes)],
        [value("x", (1, 4))],
        [value("y", (1, 3))],
    )


@pytest.fixture
def path(tmp_path):
    (tmp_path / "model.onnx.data").write_bytes(b"else" + WEIGHTS.tobytes() + BIAS.tobytes())
    (tmp_path / "model.onnx").write_bytes(split())
    return tmp_path / "model.onnx"


@pytest.mark.skipif(
    not Kind.ONNX.is_installed, reason="no ONNX Runtime; 32-bit systems have no wheel"
)
def test_packed_model_runs_without_its_weights_file(path):
    whole, files = embed_weights(path, split())
    assert files == {path.with_name("model.onnx.data")}
    x = tiny_models.features(1.0, -2.0, 3.0, 0.5)
    result = find_runtime().load(whole, 1).invoke(x)
    np.testing.assert_allclose(result, tiny_models.dense(x), rtol=1e-6)


def test_weights_of_subgraphs_are_included(path):
    inner = part(5, outside("w", WEIGHTS, offset=4, length=WEIGHTS.nbytes))
    branch = part(5, part(1, "then_branch") + part(6, inner))
    whole, files = embed_weights(path, model([node("If", "c", "y") + branch], [], [], []))
    assert files
    assert WEIGHTS.tobytes() in whole


def test_complete_or_damaged_model_is_not_changed(path):
    data = split()
    for same in (dense(WEIGHTS.T, BIAS), b"", b"\xff" * 100, data[:-9], b"\x0f" + data):
        assert embed_weights(path, same) == (same, set())


@pytest.mark.parametrize(
    ("where", "error", "reason"),
    [
        (
            {"location": "gone.data"},
            ModelMissing,
            r"gone\.data, which cannot be read: No such file",
        ),
        ({"location": "../secret"}, ModelUnusable, "outside its own folder"),
        ({"location": "/etc/hostname"}, ModelUnusable, "outside its own folder"),
        (
            {"length": 10_000},
            ModelUnusable,
            "needs 10004: the two files are from different exports",
        ),
        ({"offset": -1}, ModelUnusable, "different exports"),
    ],
    ids=["gone", "above", "elsewhere", "too short", "before the beginning"],
)
def test_unusable_weights_are_reported(path, where, error, reason):
    with pytest.raises(error, match=reason):
        embed_weights(path, split(**where))


def test_size_of_weights_is_limited(path):
    embed_weights(path, split(), WEIGHTS.nbytes + BIAS.nbytes + 4)
    with pytest.raises(ModelUnusable, match="larger than 48 bytes"):
        embed_weights(path, split(), WEIGHTS.nbytes)


@pytest.mark.parametrize("name", ["drive-3.onnx", "mod.onnx", "model.2.onnx"])
def test_renamed_model_is_refused_since_a_later_export_may_have_replaced_its_weights(path, name):
    with pytest.raises(ModelUnusable, match=r"not named after it.*external_data=False"):
        embed_weights(path.rename(path.with_name(name)), split())


@pytest.mark.parametrize("later_s", [-600, 600])
def test_weights_of_another_time_are_refused(path, later_s):
    os.utime(path, (0, path.stat().st_mtime + later_s))
    with pytest.raises(ModelUnusable, match="written at another time"):
        embed_weights(path, split())


@pytest.mark.slow
def test_command_in_the_refusal_merges_the_files(path):
    pytest.importorskip("onnx")
    path = path.rename(path.with_name("my drive.onnx"))
    with pytest.raises(ModelUnusable) as refusal:
        embed_weights(path, split())
    (command,) = re.findall("`python (.*)`", str(refusal.value))
    subprocess.run([sys.executable, *shlex.split(command)], check=True)
    whole, files = embed_weights(path, path.read_bytes())
    assert (WEIGHTS.tobytes() in whole, files) == (True, set())
