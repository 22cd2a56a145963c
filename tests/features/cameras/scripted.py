"""Simulated cameras that follow a script, and pictures for the tiny detection model."""

import numpy as np
import pytest

from flockmq.features.cameras.capture.reader import SourceLost
from tests.support.paths import DATA
from tests.support.waiting import DEADLINE_S

DETECTOR = DATA / "models" / "detector.tflite"
SIDE, CELLS = 64, 4
RED, GREEN = (255, 0, 0), (0, 255, 0)


def scene(*things):
    """Return a black picture in which each (row, column, colour) fills a cell of the detector's grid."""
    picture = np.zeros((SIDE, SIDE, 3), np.uint8)
    cell = SIDE // CELLS
    for row, column, colour in things:
        picture[row * cell : (row + 1) * cell, column * cell : (column + 1) * cell] = colour
    return picture


def yard(*things):
    """Return a `scene` with so much detail that a placed camera does not count as dark or covered."""
    picture = scene(*things)
    texture = np.random.default_rng(1).integers(60, 160, (SIDE // 4, SIDE // 4, 1), np.uint8)
    return np.where(picture.any(axis=2, keepdims=True), picture, texture.repeat(4, 0).repeat(4, 1))


def held(*events):
    """Return a step that waits until all events are set, after which the source is lost."""

    def wait():
        for event in events:
            event.wait(DEADLINE_S)
        return SourceLost("it was held")

    return wait


def endless(look):
    """Yield steps without end, one picture each."""
    while True:
        yield look()


class Scripted:
    """A source that follows a script.

    Each opening has an error, or steps: a picture, None (a damaged one), an error, or a function that returns one of
    these.
    """

    def __init__(self, *openings, period_s=0.0):
        self.opened = 0
        self.closed = 0
        self.made = 0
        self._openings = openings
        self._period_s = period_s

    def open(self, *_, **__):
        self.opened += 1
        if self.opened > len(self._openings):
            raise SourceLost("it is unplugged")
        steps = self._openings[self.opened - 1]
        if isinstance(steps, Exception):
            raise steps
        return _Opened(self, iter(steps), self._period_s)


class _Opened:
    aspect = 1.0
    whole = None
    stamp_ns = None

    def __init__(self, source, steps, period_s):
        self.period_s = period_s
        self._source = source
        self._steps = steps
        self._step = None

    def grab(self):
        try:
            step = next(self._steps)
        except StopIteration:
            return False
        self._step = step() if callable(step) else step
        if isinstance(self._step, Exception):
            raise self._step
        return True

    def picture(self):
        self._source.made += 1
        return self._step

    def resize(self, size):
        pass

    def close(self):
        self._source.closed += 1


def film(path, pictures, frames_per_s=5, codec="FFV1"):
    """Write RGB pictures into a video file, which is lossless by default."""
    cv2 = pytest.importorskip("cv2")
    height, width = pictures[0].shape[:2]
    writer = cv2.VideoWriter(
        str(path), cv2.VideoWriter.fourcc(*codec), frames_per_s, (width, height)
    )
    for picture in pictures:
        writer.write(np.ascontiguousarray(picture[..., ::-1]))
    writer.release()
