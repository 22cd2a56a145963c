"""The least that a program must do to detect objects in a video: OpenCV and ONNX Runtime in one thread."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING, Final

import cv2
import numpy as np
import onnxruntime

from bench.common.role import BenchRole

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["BareLoop"]

SCORE_MIN: Final = 0.5
GREY: Final = 114


class BareLoop(BenchRole):
    """Plays a video at its own speed, and runs a YOLOX on some of its frames. It tracks and publishes nothing."""

    async def open(self, video: str, model: str, frames_per_s: float) -> None:
        """Start the loop."""
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self._session = onnxruntime.InferenceSession(model, options)
        self._frames = 0
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(video, frames_per_s))
        self._thread.start()

    async def frames(self) -> int:
        """Return how many frames the model has examined."""
        return self._frames

    async def close(self) -> None:
        """End the loop."""
        self._ended.set()
        self._thread.join()

    def _run(self, video: str, frames_per_s: float) -> None:
        (tensor,) = self._session.get_inputs()
        padded = np.full((*tensor.shape[2:], 3), GREY, np.uint8)
        due_s = time.monotonic()
        for capture in self._played(video):
            if time.monotonic() < due_s:
                continue
            due_s = max(due_s + 1 / frames_per_s, time.monotonic())
            _, frame = capture.retrieve()
            ratio = min(padded.shape[0] / frame.shape[0], padded.shape[1] / frame.shape[1])
            small = cv2.resize(frame, None, fx=ratio, fy=ratio)
            padded[: small.shape[0], : small.shape[1]] = small
            pixels = padded.transpose(2, 0, 1)[None].astype(np.float32, order="C")
            ((rows,),) = self._session.run(None, {tensor.name: pixels})
            found = rows[rows[:, 4] >= SCORE_MIN]
            cv2.dnn.NMSBoxes(found[:, :4].tolist(), found[:, 4].tolist(), SCORE_MIN, 0.45)
            self._frames += 1

    def _played(self, video: str) -> Iterator[cv2.VideoCapture]:
        """Yield the capture whenever it has grabbed a frame. The video repeats."""
        while not self._ended.is_set():
            capture = cv2.VideoCapture(video, cv2.CAP_FFMPEG, [cv2.CAP_PROP_N_THREADS, 1])
            period_s, due_s = 1 / capture.get(cv2.CAP_PROP_FPS), time.monotonic()
            while not self._ended.wait(due_s - time.monotonic()) and capture.grab():
                due_s += period_s
                yield capture
