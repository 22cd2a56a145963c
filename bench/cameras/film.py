"""Writes a video for the benchmarks of cameras."""

from pathlib import Path
from typing import Final

import cv2
import numpy as np

__all__ = ["FRAMES", "write_film"]

FRAMES: Final = 45


def write_film(path: Path, size: tuple[int, int], frames_per_s: int) -> None:
    """Write a video of a square that moves over noise."""
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter.fourcc(*"mp4v"), frames_per_s, size)
    width, height = size
    noise = np.random.default_rng(1).integers(0, 256, (height // 8, width // 8, 3), np.uint8)
    background = cv2.resize(noise, size)
    for number in range(FRAMES):
        frame = background.copy()
        frame[400:600, 20 * number : 20 * number + 200] = 255
        writer.write(frame)
    writer.release()
