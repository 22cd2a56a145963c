"""Which frames the model must examine."""

import numpy as np
import pytest

from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.motion_gate import MotionGate

S = 10**9
ROOM = np.full((234, 416, 3), 60, np.uint8)


def passed(pictures, rest_ns=100 * S):
    """Return the numbers of the frames that pass, at one a second."""
    gate = MotionGate(rest_ns)
    frames = (Frame(picture, at * S) for at, picture in enumerate(pictures))
    return [at for at, frame in enumerate(frames) if gate.passes(frame, is_needed=False)]


@pytest.mark.slow
def test_noise_of_a_night_is_no_motion():
    chance = np.random.default_rng(1)
    assert passed(np.uint8(ROOM + chance.normal(0, 10, ROOM.shape)) for _ in range(10)) == [0]


@pytest.mark.parametrize("colour", [(85, 85, 85), (35, 35, 35), (90, 45, 60)])
def test_small_faint_object_is_motion(colour):
    entered = ROOM.copy()
    entered[100:116, 204:212] = colour  # it lies across the borders of cells
    assert passed([ROOM, ROOM, entered, entered, ROOM]) == [0, 2, 4]


def test_slow_change_adds_up():
    assert passed(ROOM + 3 * step for step in range(10)) == [0, 4, 8]


def test_model_rests_only_for_its_time():
    assert passed([ROOM] * 8, rest_ns=3 * S) == [0, 3, 6]
    assert passed([ROOM] * 3, rest_ns=0) == [0, 1, 2]


def test_frame_of_another_size_passes():
    assert passed([ROOM, ROOM[:100], ROOM[:3], ROOM[:3]]) == [0, 1, 2]


def test_frame_passes_after_a_failure_and_while_objects_are_in_doubt():
    gate, frame = MotionGate(S), Frame(ROOM, 0)
    assert [gate.passes(frame, is_needed=each) for each in (False, False, True)] == [1, 0, 1]
    gate.reset()
    assert gate.passes(frame, is_needed=False)
