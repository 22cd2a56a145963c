"""`flockmq model try --label` with a package: the error of each version, beside that of the labels' mean."""

import json

import numpy as np
import pytest

from tests.agent.inference import model_kinds as kinds
from tests.cli.commands.model.written_drives import COMMAND, SPEED, Garage, stick, wheel
from tests.support.program import assert_one_line

SPEEDS = [[0, 1], [1, 1], [5, 1]]
"""Also the labels. Their mean is [2, 1], which misses them by [2, 0] on average."""


@pytest.fixture
def garage(tmp_path, call):
    garage = Garage(tmp_path, call)
    garage.configure(SPEED)
    garage.version(kinds.linear(np.eye(2, dtype=np.float32), "command"))
    record(garage, "drive", SPEEDS, SPEEDS)
    return garage


def record(garage, name, speeds, labels):
    lines = [stick(100 * n, label) for n, label in enumerate(labels)]
    garage.record(name, *lines, *(wheel(100 * n + 1, speed) for n, speed in enumerate(speeds)))


def scores(garage, *words):
    result = garage.run(*words, "--json")
    assert result.code == 0, result.err
    return [version["scores"] for version in json.loads(result.out)["versions"]]


def test_both_versions_are_scored_beside_the_mean(garage):
    garage.version(kinds.linear(np.diag([-1, 1.5]).astype(np.float32), "command"))
    words = "m-2", "drive", "--against", "m-1", *COMMAND
    _, new, old = garage.run(*words).out.split("\nversion ")
    baseline = "in 3 runs; always predicting the labels' mean gives [2, 0]"
    assert f"command: mean error [4, 0.5] {baseline}" in new
    assert f"command: mean error [0, 0] {baseline}" in old
    score = {"runs": 3, "mean_error": [4, 0.5], "baseline_error": [2, 0], "left_out": {}}
    assert scores(garage, *words)[0] == {"command": score}


@pytest.mark.slow
def test_score_spans_all_recordings_and_only_their_usable_labels(garage):
    record(garage, "other", [[9, 1]] * 4, [[10, 1], None, "left", [1, 2, 3]])
    (score,) = (each["command"] for each in scores(garage, "m-1", "drive", "other", *COMMAND))
    assert (score["runs"], score["mean_error"], score["baseline_error"]) == (4, [0.25, 0], [3.5, 0])
    printed = garage.run("m-1", "other", *COMMAND).out
    for reason in "no current value", "not a number", "has 3 values, but the output has 2":
        assert any("not scored in 1 run" in line and reason in line for line in printed.split("\n"))


@pytest.mark.slow
def test_label_without_an_output_of_its_name_is_explained(garage):
    other = "--label", "steering=sensor/pi/stick/command"
    reason = "has no score for steering, since it has no output of that name, only command"
    assert_one_line(garage.run("m-1", "drive", *other), reason)
    assert reason in garage.run("m-1", "drive", *other, *COMMAND).out
    assert garage.lines("m-1", "drive", *other)[2]["labels"] == {"steering": [5, 1]}
    garage.version(kinds.linear(np.eye(2, dtype=np.float32), "output_0"))
    new, old = scores(garage, "m-2", "drive", "--against", "m-1", *COMMAND)
    assert (new, old["command"]["runs"]) == ({}, 3)


@pytest.mark.slow
def test_quantised_output_is_scored_in_real_numbers(garage):
    garage.version(kinds.tflite_quadrupling(np.int8, (0.5, 3)))
    record(garage, "drive", [[1, 2, 3, 4]], [[4, 8, 12, 15]])
    label = "--label", "y=sensor/pi/stick/command"
    ((score,),) = (each.values() for each in scores(garage, "m-2", "drive", *label))
    assert score["mean_error"] == [0, 0, 0, 1]


@pytest.mark.slow
def test_arrays_of_a_trial_have_the_outputs_of_its_complete_runs(garage):
    garage.version(kinds.linear(2 * np.eye(2, dtype=np.float32), "command"))
    record(garage, "drive", [*SPEEDS, "fast", [1, 1]], [*SPEEDS, [1, 1], None])
    arrays, printed = garage.arrays("m-2", "drive", "--against", "m-1", *COMMAND)
    for name in "inputs/x", "labels/command", "against/command":
        assert arrays[name].tolist() == SPEEDS
    assert (arrays["outputs/command"] / 2).tolist() == SPEEDS
    assert printed.count("left out 1 run") == 2
    record(garage, "drive", SPEEDS, [])
    assert_one_line(garage.run("m-1", "drive", *COMMAND, "-o", "new.npz"), "no run is complete")
    assert "new.npz" not in garage.files()
