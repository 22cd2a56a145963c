"""The least that a program must do to steer by a film: OpenCV and LiteRT in one thread."""

from __future__ import annotations

import time

import cv2
import numpy as np
from ai_edge_litert.interpreter import Interpreter

from bench.common.role import BenchRole

__all__ = ["PlainPilot"]


class PlainPilot(BenchRole):
    """Plays a film at its own speed, and runs a model on each frame. It checks and publishes nothing."""

    async def open(self, film: str, model: str) -> None:
        """Load the model."""
        self._film = film
        self._interpreter = Interpreter(model, num_threads=1)
        self._interpreter.allocate_tensors()

    async def latencies_ms(self, frames: int) -> list[float]:
        """Return the time from each of the film's first frames to its result."""
        interpreter = self._interpreter
        latencies: list[float] = []
        (picture,), (command,) = interpreter.get_input_details(), interpreter.get_output_details()
        _, height, width, _ = picture["shape"]
        capture = cv2.VideoCapture(self._film, cv2.CAP_FFMPEG, [cv2.CAP_PROP_N_THREADS, 1])
        period_s, frame = 1 / capture.get(cv2.CAP_PROP_FPS), None
        while len(latencies) < frames and capture.grab():
            grabbed_s = time.monotonic()
            _, frame = capture.retrieve(frame)
            pixels = cv2.cvtColor(cv2.resize(frame, (width, height)), cv2.COLOR_BGR2RGB)[None]
            if picture["dtype"] == np.int8:
                interpreter.set_tensor(picture["index"], (pixels ^ 128).view(np.int8))
            else:
                interpreter.set_tensor(picture["index"], pixels / np.float32(255))
            interpreter.invoke()
            interpreter.get_tensor(command["index"])
            latencies.append(1_000 * (time.monotonic() - grabbed_s))
            time.sleep(max(0, grabbed_s + period_s - time.monotonic()))  # noqa: ASYNC251 - a plain loop
        return latencies
