"""`flockmq model try --out` without a package: arrays, several recordings, gaps, and failures."""

import gzip
import json
import os
import signal
import subprocess
import tracemalloc
from contextlib import nullcontext

import numpy as np
import pytest

from flockmq.cli.commands.model import export_inputs, frozen_frames
from flockmq.cli.commands.model.new_file import new_file
from flockmq_agent.contract.errors import RecordingError
from tests.agent.inference import model_kinds as kinds
from tests.agent.models.follow import payload
from tests.cli.commands.model.written_drives import (
    CAMERA,
    COMMAND,
    SPEED,
    START_MS,
    Garage,
    frame,
    gap,
    message,
    stick,
    wheel,
)
from tests.support.program import PROGRAM, assert_one_line, running
from tests.support.small_disk import small_disk

FRAMES = np.random.default_rng(1).integers(0, 256, (6, 120, 160, 3), np.uint8)


@pytest.fixture
def garage(tmp_path, call):
    garage = Garage(tmp_path, call)
    garage.configure(SPEED)
    return garage


@pytest.fixture
def filmed(garage):
    """Return a function that gives the messages of a drive with RGB frames, 50 ms apart."""
    cv2 = pytest.importorskip("cv2")
    garage.configure(CAMERA)

    def messages(frames, from_ms=0, suffix=".png"):
        for number, pixels in enumerate(frames):
            yield stick(from_ms + 50 * number, [number, 0.3])
            yield frame(from_ms + 50 * number + 1, cv2.imencode(suffix, pixels[..., ::-1])[1])

    return messages


def published(draft):
    text = payload(draft, 1).decode()
    return message(0, "flock/v1/home/model/m", "", retained=True) | {"payload": text}


def test_drive_is_exported_as_arrays_of_the_size_of_its_pixels(garage, filmed):
    garage.record("drive", *filmed(FRAMES))
    arrays, printed = garage.arrays("drive", *COMMAND)
    types = {"inputs/input": "uint8", "labels/command": "float32", "time_ms": "int64"}
    assert {name: array.dtype.name for name, array in arrays.items()} == types
    assert np.array_equal(arrays["inputs/input"], FRAMES)
    assert np.allclose(arrays["labels/command"], [[number, 0.3] for number in range(6)])
    assert arrays["time_ms"].tolist() == list(range(START_MS + 1, START_MS + 300, 50))
    assert (garage.folder / "out.npz").stat().st_size < 1.01 * FRAMES.size
    assert "inputs/input: uint8 (6, 120, 160, 3)" in printed
    assert "warning" not in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("packed", "options", "dtype", "shape"),
    [
        ("", "--mean 1,2,3 --deviation 255", "float32", (4, 6, 3)),
        ("", "--mean 0 --deviation 1", "uint8", (4, 6, 3)),
        ("--mean 0 --deviation 255", "", "float32", (3, 4, 6)),
        ("--mean 0 --deviation 1", "", "uint8", (3, 4, 6)),
        ("--mean 0 --deviation 255", "--size 6 4", "uint8", (4, 6, 3)),
    ],
)
def test_arrays_have_the_values_of_json_lines(garage, filmed, packed, options, dtype, shape):
    model = kinds.colour_means([1, 3, 4, 6], [2, 3])
    version = [published(garage.version(model, packed))] if packed else []
    garage.record("drive", *version, *filmed(FRAMES[:, :4, :6], 10))
    frames = garage.arrays("drive", *options.split())[0]["inputs/input"]
    assert (frames.dtype, frames.shape) == (dtype, (6, *shape))
    lines = garage.lines("drive", *options.split())
    assert np.array_equal(frames, np.float32([line["inputs"]["input"] for line in lines]))


@pytest.mark.slow
def test_all_recordings_get_the_form_of_the_first(garage, filmed):
    version = garage.version(kinds.colour_means([1, 3, 4, 6], [2, 3]), "--mean 0 --deviation 255")
    garage.record("by-hand", *filmed(FRAMES[:2, :4, :6]))
    garage.record("piloted", published(version), *filmed(FRAMES[2:, :4, :6], 10))
    garage.record("larger", *filmed(FRAMES[:1]))
    arrays, printed = garage.arrays("by-hand", "piloted", "larger")
    assert np.array_equal(arrays["inputs/input"][:6], FRAMES[:, :4, :6])
    assert "recorded at 160 x 120 and are resized again" in printed


@pytest.mark.slow
def test_jpeg_frames_are_exported_in_their_size_and_colours(garage, filmed):
    orange = np.full((2, 48, 64, 3), (250, 120, 10), np.uint8)
    garage.record("drive", *filmed(orange, suffix=".jpg"), version=2)
    arrays, printed = garage.arrays("drive")
    assert np.allclose(arrays["inputs/input"], orange, atol=3)
    assert "warning" not in printed


@pytest.mark.long
def test_memory_does_not_grow_with_the_drive(garage, filmed):
    def peak_bytes(frames):
        garage.record("drive", *filmed(FRAMES[number % 6] for number in range(frames)))
        tracemalloc.start()
        try:
            assert garage.run("drive", "-o", f"{frames}.npz", *COMMAND).code == 0
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    peak_bytes(1)  # imports
    assert peak_bytes(400) < peak_bytes(40) + 1_000_000


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("labels", "dtype"),
    [([1, 0.5, True], "float32"), (["a", "größer\n", ""], "<U7"), ([["a"], ["0.50"]], "<U4")],
)
def test_labels_may_be_numbers_or_texts(garage, labels, dtype):
    unusable = [{"x": 1}, [1, None], [1, "a"], [[1], [1, 2]], 1e39]
    given = list(enumerate([*unusable, *labels]))
    garage.record("drive", *(each for n, x in given for each in (stick(n, x), wheel(n, [n, 2]))))
    arrays, printed = garage.arrays("drive", *COMMAND)
    assert (arrays["labels/command"].tolist(), arrays["labels/command"].dtype) == (labels, dtype)
    assert (arrays["inputs/x"][0].tolist(), arrays["inputs/x"].dtype) == ([5, 2], "float32")
    assert "left out 5 runs: the label command" in printed


def test_integer_that_float32_rounds_is_reported(garage):
    garage.record("drive", stick(0, [2**24 + 1]), wheel(1))
    assert "float32 rounds the large integers" in garage.arrays("drive", *COMMAND)[1]


@pytest.mark.parametrize("other", [[1], "left"])
def test_label_that_changes_its_form_needs_json_lines(garage, other):
    garage.record("drive", stick(0, [1, 2]), wheel(1), stick(2_000, other), wheel(2_001))
    result = garage.run("drive", *COMMAND, "-o", "out.NPZ")
    assert_one_line(result, "labels/command changes from numbers of shape .2,. to")
    assert "out.NPZ" not in garage.files()
    assert len(garage.lines("drive", *COMMAND)) == 2


@pytest.mark.slow_cases
@pytest.mark.parametrize("how", ["named", "joined", "joined and compressed"])
def test_nothing_passes_from_one_recording_to_the_next(garage, how):
    garage.configure('inputs.input = { last = 2, of = "sensor/pi/wheel/speed" }')
    left = garage.record("left", stick(9_000, 7), wheel(9_000, 1), wheel(10_000, 2))
    right = garage.record("right", wheel(0, 3), wheel(500, 4), stick(600, 8), wheel(1_000, 5))
    pack = gzip.compress if "compressed" in how else bytes
    (garage.folder / "both").write_bytes(pack(left.encode()) + pack(right.encode()))
    names = ["left", "right"] if how == "named" else ["both"]
    arrays, printed = garage.arrays(*names, *COMMAND)
    assert arrays["inputs/input"].tolist() == [[1, 2], [4, 5]]
    assert arrays["labels/command"].tolist() == [7, 8]
    assert ": 1 run, from 1.0 to 2.0 s" in printed
    assert [line["at_s"] for line in garage.lines(*names, *COMMAND)] == [1, 2]


def test_each_recording_of_a_swarm_has_its_own_device(garage):
    for device, command in ("r1", -1), ("r2", 1):
        name = message(0, "local/flockmq/device", {"device": device, "site": "home"}, retained=True)
        garage.record(device, name, stick(10, command, device), wheel(20))
    arrays, _ = garage.arrays("r1", "r2", "--config", ".", *COMMAND)
    assert arrays["labels/command"].tolist() == [-1, 1]


def test_recording_without_a_usable_run_is_named(garage):
    garage.record("left", stick(0, 1), wheel(1))
    garage.record("right", wheel(1))
    printed = garage.arrays("right", "left", *COMMAND)[1]
    assert "warning: right adds nothing: the label command has no current value" in printed


@pytest.mark.slow_cases
@pytest.mark.parametrize("header", [{}, {"start_ms": START_MS, "end_ms": START_MS + 9, "lines": 3}])
def test_truncated_recording_is_reported(garage, header):
    whole = garage.record("whole", wheel(0), wheel(1), wheel(2), **header)
    assert "missing" not in garage.arrays("whole")[1]
    cut = whole[: whole.rindex("\n", 0, -1) + 1] if header else whole[:-20]
    for name, text, runs in ("cut", cut, 2), ("joined", cut + whole, 5):
        (garage.folder / name).write_text(text)
        arrays, printed = garage.arrays(name, "whole")
        assert len(arrays["time_ms"]) == runs + 3
        assert printed.count("is missing") == printed.count(f"the end of {name} is missing") == 1


def test_gap_is_reported_and_no_window_spans_it(garage):
    garage.configure('inputs.input = { last = 2, of = "sensor/pi/wheel/speed" }')
    readings = wheel(0, 1), wheel(500, 2), wheel(2_500, 3), wheel(3_000, 4)
    garage.record("drive", *readings, gap(1_000, 2_000))
    warning = "warning: drive is missing messages from 1.0 to 2.0 s: the connection broke"
    arrays, printed = garage.arrays("drive")
    assert arrays["inputs/input"].tolist() == [[1, 2], [3, 4]]
    assert warning in printed
    assert json.loads(garage.run("drive", "-o", "new", "--json").out)["gaps"] == [warning]


@pytest.mark.slow
def test_frames_of_a_dark_camera_are_reported_and_left_out(garage, filmed):
    garage.configure(CAMERA, top='swarm = "."')
    dark = message(100, "local/flockmq/camera", {"problem": "the camera is dark"})
    garage.record("drive", *filmed(FRAMES), dark, message(200, "local/flockmq/camera", {}))
    arrays, printed = garage.arrays("drive")
    assert np.array_equal(arrays["inputs/input"], FRAMES[[0, 1, 4, 5]])
    assert "left out 2 runs: the camera is dark" in printed
    assert "drive has no usable frames from" in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("report", "held_lines", "exported"),
    [
        ({"problem": "frozen", "unnoticed_ms": 150}, 100, [0, 1, 5]),
        ({"problem": "frozen", "unnoticed_ms": 150}, 3, [0, 1, 2, 5]),
        ({}, 100, [0, 1, 2, 3, 4, 5]),
    ],
    ids=["frozen", "longer than the limit", "nothing moves"],
)
def test_frozen_frames_are_left_out_from_the_first(
    garage, filmed, monkeypatch, report, held_lines, exported
):
    monkeypatch.setattr(frozen_frames, "HELD_LINES_MAX", held_lines)
    garage.configure(CAMERA, top='swarm = "."')
    states = {120: {}, 190: report, 240: {}}
    reports = [message(at_ms, "local/flockmq/camera", state) for at_ms, state in states.items()]
    garage.record("drive", *filmed(FRAMES[[0, 1, 1, 1, 1, 5]]), *reports)
    assert garage.arrays("drive", *COMMAND)[0]["labels/command"][:, 0].tolist() == exported


@pytest.mark.slow
@pytest.mark.parametrize("damaged", [b"\x89PNG", b"\xff\xd8", b"not an image" * 9])
def test_damaged_first_frame_does_not_decide_the_size(garage, filmed, damaged):
    garage.record("drive", frame(0, damaged), *filmed(FRAMES, 10))
    arrays, printed = garage.arrays("drive")
    assert np.array_equal(arrays["inputs/input"], FRAMES)
    assert "left out 1 run: inputs.input: a recorded frame is damaged" in printed


def test_progress_covers_all_recordings(garage, monkeypatch):
    def show_progress(describe):
        shown.append(describe)
        return nullcontext()

    def note_fraction(report, model_run):
        fractions.append(shown[0]()[1])
        add(report, model_run)

    shown, fractions, add = [], [], export_inputs.TrialReport.add
    monkeypatch.setattr(export_inputs, "progress", show_progress)
    monkeypatch.setattr(export_inputs.TrialReport, "add", note_fraction)
    garage.record("drive", wheel(0))
    garage.arrays("drive", "drive")
    assert fractions == [0.5, 1]


@pytest.mark.slow_cases
@pytest.mark.parametrize("out", ["out.npz", "out.jsonl"])
@pytest.mark.parametrize(
    ("names", "reason"),
    [
        (["drive", "damaged"], "damaged cannot be read: line 4 is not a message"),
        (["drive", "missing"], "missing cannot be read: No such file"),
        (["missing.jsonl", "drive"], "missing.jsonl cannot be read: No such file"),
        (["drive", "device.toml"], "its first line is not"),
    ],
)
def test_failed_export_leaves_no_file(garage, names, reason, out):
    text = garage.record("drive", wheel(0), wheel(1_000))
    (garage.folder / "damaged").write_text(text + "?\n")
    before = garage.files()
    assert_one_line(garage.run(*names, "-o", out), reason)
    assert garage.files() == before


@pytest.mark.long
@pytest.mark.parametrize("out", ["out.npz", "out.jsonl"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_export_leaves_no_file(garage, number, out):
    text = garage.record("drive", *map(wheel, range(0, 30_000, 10)))  # more than a pipe holds
    os.mkfifo(garage.folder / "pipe")
    before = garage.files()
    with (
        running("model", "try", "pipe", "drive", "-o", out, cwd=garage.folder) as export,
        (garage.folder / "pipe").open("w") as pipe,
    ):
        pipe.write(text)
        pipe.flush()
        export.send_signal(number)
        assert export.wait() != 0
    assert garage.files() == before


@pytest.mark.long
@pytest.mark.parametrize("frames", [30, 60], ids=["the archive", "the temporary files"])
def test_full_disk_is_named_and_left_empty(garage, filmed, frames):
    garage.record("drive", *filmed([FRAMES[0]] * frames))
    with small_disk(garage.folder / "disk") as disk:
        words = "model", "try", garage.folder / "drive", "--config", garage.folder / "device.toml"
        command = [*disk.command, *PROGRAM, *words, "-o", disk.path / "out.npz"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.stderr.endswith("out.npz cannot be written: No space left on device\n")
        assert not disk.run("ls -A")


@pytest.mark.parametrize("has_unnamed_files", [True, False])
def test_new_file_appears_when_it_is_complete_and_replaces_none(
    tmp_path, monkeypatch, has_unnamed_files
):
    def write(name, meanwhile):
        with new_file(tmp_path / name) as file:
            file.write(b"new")
            assert not (tmp_path / name).exists()
            meanwhile(tmp_path / name)

    if not has_unnamed_files:
        monkeypatch.delattr(os, "O_TMPFILE", raising=False)
    write("done", lambda _: None)
    with pytest.raises(ZeroDivisionError):
        write("failed", lambda _: 1 / 0)
    for name in "done", "raced":
        with pytest.raises(RecordingError, match="already exists"):
            write(name, lambda path: path.write_text("other"))
    with pytest.raises(RecordingError, match="cannot be written: No such file"):
        write("missing/file", lambda _: None)
    contents = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert contents == {"done": "new", "raced": "other"}


@pytest.mark.slow
def test_version_may_have_the_name_of_a_recording(garage):
    name = message(0, "local/flockmq/device", {"device": "pi", "site": "home"}, retained=True)
    (garage.folder / "m-1.onnx").write_bytes(kinds.linear(np.eye(2, dtype=np.float32)))
    garage.record("m-1", name, wheel(10, [1, 2]))
    assert garage.lines("m-1", "m-1", "--config", ".")[0]["outputs"] == [{"scores": [[1, 2]]}]
