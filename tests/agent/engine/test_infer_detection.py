"""Outputs of detection models: how they are identified and combined."""

import numpy as np
import pytest

from flockmq_agent.engine.detection_outputs import (
    BOX,
    COLUMNS,
    KIND,
    SCORE,
    DetectionOutputs,
    join,
    outputs_of,
)
from flockmq_agent.engine.runtimes.tflite import find_runtime
from tests.agent.engine import tiny_models

BOXES, ROWS, COUNT = (1, 10, 4), (1, 10), (1,)


@pytest.mark.parametrize(
    ("shapes", "outputs"),
    [
        (
            (BOXES, ROWS, ROWS, COUNT),
            DetectionOutputs(boxes=0, kinds=1, scores=2, detection_count=3),
        ),
        (
            (ROWS, BOXES, COUNT, ROWS),
            DetectionOutputs(boxes=1, kinds=3, scores=0, detection_count=2),
        ),
        (
            ((1, 1, 4), (1, 1), (1, 1), ()),
            DetectionOutputs(boxes=0, kinds=1, scores=2, detection_count=3),
        ),
    ],
)
def test_position_of_the_boxes_identifies_the_outputs(shapes, outputs):
    assert outputs_of(shapes) == outputs


@pytest.mark.parametrize(
    "shapes",
    [
        (),
        (BOXES, ROWS, ROWS),
        (ROWS, ROWS, ROWS, COUNT),
        ((2, 10, 4), (2, 10), (2, 10), COUNT),
        (BOXES, ROWS, (1, 9), COUNT),
        (BOXES, ROWS, ROWS, ROWS),
        ((1, 10, 5), ROWS, ROWS, COUNT),
    ],
)
def test_other_shapes_are_not_a_detection_model(shapes):
    assert outputs_of(shapes) is None


@pytest.mark.parametrize(
    ("count", "found"), [(2, 2), (0, 0), (-1, 0), (99, 3), (np.nan, 0), (np.inf, 0)]
)
def test_rows_beyond_the_count_are_zero(count, found):
    ones = np.ones((1, 3), np.float32)
    rows = join(np.ones((1, 3, 4), np.float32), ones, ones, np.array([count], np.float32))
    assert rows.shape == (1, 3, COLUMNS)
    assert rows.sum() == found * COLUMNS


def test_detector_finds_the_object_in_the_picture():
    backend = find_runtime().load(tiny_models.read("detector"), 1)
    side, rows = tiny_models.DETECTOR_SIDE, tiny_models.DETECTOR_ROWS
    assert backend.input.shape == (1, side, side, 3)
    assert backend.output.shape == (1, rows, COLUMNS)
    picture = np.full(backend.input.shape, -1.0, np.float32)
    picture[0, 16:32, 48:64, 1] = 1.0  # a green cell
    found = backend.invoke(picture)[0]
    np.testing.assert_allclose(found[0, BOX], [0.25, 0.75, 0.5, 1.0], atol=1e-6)
    assert found[0, KIND] == 1
    assert found[0, SCORE] == pytest.approx(1.0)
    assert not found[1:].any()
    assert not backend.invoke(np.full_like(picture, -1.0)).any()
