"""Examples for labels, as people save them: `flockmq model pack --examples`."""

import json
import shutil

import numpy as np
import pytest

from bench.models.onnx_file import dense, model, node, pooled, value
from flockmq.features.learning.label_space import LabelSpace
from flockmq_agent.engine.model_kinds import Kind
from tests.agent.models.follow import DATA
from tests.support.program import assert_one_line

PACK = ("--name", "x", "--version", "1", "--task", "a test", "-o", "x", "--examples", "examples")
DRILL, SAW = np.eye(4, dtype=np.float32)[:2] * 5


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(DATA / "dense.tflite", tmp_path)
    for name in ("drill", "saw"):
        (tmp_path / "examples" / name).mkdir(parents=True)
    return tmp_path


@pytest.fixture
def onnx():
    if not Kind.ONNX.is_installed:
        pytest.skip("no ONNX Runtime; 32-bit systems have no wheel of it")


def around(value, count, seed=1):
    return value + np.random.default_rng(seed).normal(0, 0.5, (count, *value.shape))


def pack(call, file="dense.tflite", *more):
    """Return the labels that the command has learnt."""
    done = call("model", "pack", file, *PACK, *more, "--json")
    assert done.code == 0, done.err
    return json.loads(done.out)["labels"]


@pytest.mark.slow
def test_labels_are_learnt_from_files_of_any_kind(here, call):
    drill, saw = here / "examples" / "drill", here / "examples" / "saw"
    (drill / ".hidden").write_text("")
    np.save(drill / "one.npy", around(DRILL, 1)[0])
    np.save(drill / "rows.npy", around(DRILL, 8))
    np.savez(drill / "batch.npz", around(DRILL, 1).astype(np.float32))
    table = [" ; ".join(f"{cell:.3f}".replace(".", ",") for cell in row) for row in around(SAW, 9)]
    (saw / "TABLE.CSV").write_text(
        "\ufeff" + "\r\n".join(["sep=;", "Lager", "a;b;c;d", *table, ""]), "utf-8"
    )
    np.savetxt(saw / "plain.csv", around(SAW, 1), delimiter=",")
    held = {"examples": 10, "held_out": 2, "recognised": 2}
    assert pack(call) == {"drill": held, "saw": held}
    space = LabelSpace.decode((here / "x" / "x.labels").read_bytes())
    assert (space.features, [*space.means]) == (3, ["drill", "saw"])
    done = call("model", "pack", "dense.tflite", *PACK)
    assert "label drill: 10 examples, 2 of 2 held-out examples are recognised\n" in done.out
    assert "labels: digest correct, drill, saw\n" in call("model", "verify", "x").out


def test_confusions_are_shown(here, call):
    for name, count in (("drill", 10), ("saw", 4)):
        np.save(here / "examples" / name / "x.npy", around(DRILL, count))
    mixed = np.concatenate([around(DRILL, 8), around(SAW, 2)])
    np.save(here / "examples" / "drill" / "x.npy", mixed)
    np.save(here / "examples" / "saw" / "x.npy", around(SAW, 4))
    out = call("model", "pack", "dense.tflite", *PACK).out
    assert (
        "label drill: 10 examples, 0 of 2 held-out examples are recognised; 2 mistaken for saw\n"
        in out
    )
    assert "label saw: 4 examples; a test needs at least 5\n" in out


@pytest.mark.slow
def test_model_with_several_inputs_takes_archives(here, call, onnx):
    inputs = [value(name, ("n", 2)) for name in "ab"]
    data = model([node("Add", "ab", "y")], [], inputs, [value("y", ("n", 2))])
    (here / "two.onnx").write_bytes(data)
    for name, each in (("drill", DRILL), ("saw", SAW)):
        rows = around(each, 5)
        np.savez(here / "examples" / name / "x.npz", a=rows[:, :2], b=rows[:, 2:])
    assert pack(call, "two.onnx")["saw"]["recognised"] == 1
    np.save(here / "examples" / "saw" / "y.npy", SAW)
    told = call("model", "pack", "two.onnx", *PACK)
    assert_one_line(told, r"y.npy: the model has several inputs; save them as .npz with a, b")


@pytest.mark.slow
def test_output_with_the_features_is_named_if_there_are_several(here, call, onnx):
    outputs = [value("y", ("n", 4)), value("z", ("n", 4))]
    nodes = [node("Sqrt", "x", "y"), node("Neg", "x", "z")]
    (here / "two.onnx").write_bytes(model(nodes, [], [value("x", ("n", 4))], outputs))
    for name, each in (("drill", DRILL), ("saw", SAW)):
        np.save(here / "examples" / name / "x.npy", -around(each, 5) - 2)
    told = call("model", "pack", "two.onnx", *PACK)
    assert_one_line(
        told, "--features must specify the output with the features; the model has: y, z"
    )
    told = call("model", "pack", "two.onnx", *PACK, "--features", "y")
    assert_one_line(told, "drill/x.npy: the model gives NaN or infinity")
    assert pack(call, "two.onnx", "--features", "z")["saw"]["recognised"] == 1


@pytest.mark.slow_cases
@pytest.mark.parametrize("high", ["1", "255"])
def test_pictures_are_examples(here, call, onnx, high):
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    (here / "colours.onnx").write_bytes(pooled((1, 3, 8, 10), 3, 1))
    for name, colour, ending in (("drill", (0, 0, 255), "JPG"), ("saw", (255, 0, 0), "png")):
        for number in range(5):
            picture = np.full((40 + number, 60, 3), colour, np.uint8)
            cv2.imwrite(str(here / "examples" / name / f"{number}.{ending}"), picture)
    assert pack(call, "colours.onnx", "--high", high)["drill"]["recognised"] == 1
    (here / "examples" / "saw" / "x.png").write_bytes(b"none")
    assert_one_line(
        call("model", "pack", "colours.onnx", *PACK), "x.png is not an image that OpenCV"
    )


def save(name, values):
    return lambda folder: np.save(folder / "drill" / name, values, allow_pickle=True)


def write(name, text):
    return lambda folder: (folder / "drill" / name).write_text(text)


WRONG = {
    r"drill/x.npy: it has the shape \(5,\), but the model takes \(1, 4\)": save("x.npy", np.ones(5)),
    r"drill/x.npy: inputs.x contains NaN or infinity": save("x.npy", np.full((2, 4), np.nan)),
    "drill/x.npy: it is damaged, or has no numbers": save("x.npy", np.array([{}])),
    "drill/x.npy: inputs.x contains text": save("x.npy", np.array(["a"] * 4)),
    "drill/x.npy: it has no rows": save("x.npy", np.ones((0, 4))),
    "drill/y.npy: it is damaged": write("y.npy", ""),
    "drill/y.npz: it is damaged": write("y.npz", "PK\x03\x04"),
    "drill/x.txt is not a supported file type; use .npy": write("x.txt", "1,2,3,4"),
    "drill/x.csv: line 2 has 'a', which is not a number": write("x.csv", "1,2,3,4\na,b,c,d"),
    "drill/x.csv: line 1 has '4 mm', which is not a number": write("x.csv", "1,2,3,4 mm\n1,2,3,4"),
    "drill/x.csv: line 1 has '', which is not a number": write("x.csv", "1,2,,4\n1,2,3,4"),
    "drill/x.csv: line 1 has '83120E45', which is not a number": write("x.csv", "83120E45,2,3,4"),
    "drill/x.csv: it has no numbers": write("x.csv", "a,b,c,d"),
    "drill/x.csv: line 2 has 3 numbers, but other lines have 4": write("x.csv", "1,2,3,4\n1,2,3"),
    "drill/x.png: the model takes .* which is not an image": write("x.png", "none"),
    "the folder examples/saw is empty": lambda folder: (folder / "saw" / "x.npy").unlink(),
    "folders examples/Saw and saw are one label": lambda folder: shutil.copytree(folder / "saw", folder / "Saw"),
    "the label has 33 characters, and the limit is 32": lambda folder: (folder / "saw").rename(folder / ("a" * 33)),
    "--examples examples has no folders": shutil.rmtree,
}  # fmt: skip


@pytest.mark.parametrize("reason", WRONG)
def test_wrong_example_is_named_in_one_line(here, call, reason):
    for name in ("drill", "saw"):
        np.save(here / "examples" / name / "x.npy", np.ones((2, 4)))
    WRONG[reason](here / "examples")
    if reason.endswith("no folders"):
        (here / "examples").mkdir()
    assert_one_line(call("model", "pack", "dense.tflite", *PACK), reason)
    assert not (here / "x").exists()


def test_models_without_features_are_refused(here, call, onnx):
    np.save(here / "examples" / "drill" / "x.npy", np.ones(4))
    wide = dense(np.ones((5_000, 4), np.float32), np.zeros(5_000, np.float32))
    (here / "wide.onnx").write_bytes(wide)
    assert_one_line(call("model", "pack", "wide.onnx", *PACK), "y has 5000 values, and 1 to 4096")
    told = call("model", "pack", "dense.tflite", *PACK[:-2], "--features", "y")
    assert_one_line(told, "--features needs --examples")


def test_damaged_or_foreign_labels_fail_verification(here, call):
    np.save(here / "examples" / "drill" / "x.npy", np.ones(4))
    np.save(here / "examples" / "saw" / "x.npy", np.zeros(4))
    pack(call)
    (here / "x" / "x.labels").write_bytes(b"none")
    assert_one_line(call("model", "verify", "x"), "x.labels has changed since it was packed")
