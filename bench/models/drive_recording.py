"""Writes the recording of a drive, as `flockmq messages record --pictures` would, for the benchmark `export`."""

from __future__ import annotations

import json
import math
from base64 import b64encode
from typing import TYPE_CHECKING, Final

import numpy as np

from tools.png import encode_png

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["HEIGHT", "LABEL", "SETTINGS", "WIDTH", "write_drive"]

WIDTH, HEIGHT = 160, 120
FRAME_MS: Final = 50
START_MS: Final = 1_800_000_000_000
DIFFERENT_FRAMES: Final = 100
SETTINGS: Final = 'device = "car"\n[model]\nname = "drive"\ninputs.image = { camera = 0 }\n'
LABEL: Final = "command=sensor/car/stick/command"


def write_drive(path: Path, frames: int) -> None:
    """Write frames of noise, each after an agent's heartbeat and a reading of the joystick."""
    random = np.random.default_rng(1)
    files = [_png(random) for _ in range(DIFFERENT_FRAMES)]
    with path.open("w") as file:
        file.write('{"format":"flockmq recording","version":1}\n')
        for number in range(frames):
            at_ms = START_MS + number * FRAME_MS
            stick = json.dumps({"command": [round(math.sin(number / 20), 3), 0.3]})
            file.write(_line(at_ms, "local/flockmq/agent/driver/heartbeat", '""'))
            file.write(_line(at_ms + 1, "flock/v1/home/sensor/car/stick", json.dumps(stick)))
            frame = f'"{files[number % DIFFERENT_FRAMES]}","encoding":"base64"'
            file.write(_line(at_ms + 20, "local/flockmq/picture", frame))


def _png(random: np.random.Generator) -> str:
    return b64encode(encode_png(random.integers(0, 256, (HEIGHT, WIDTH, 3), np.uint8))).decode()


def _line(at_ms: int, topic: str, payload: str) -> str:
    return f'{{"at_ms":{at_ms},"topic":"{topic}","payload":{payload},"qos":0,"retained":false}}\n'
