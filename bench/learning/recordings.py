"""Movements of ten people with a watch on each wrist, from the package `seglearn`: seven shoulder exercises at 50 Hz.

A fixed function gives features of a window, as the model of a watch would. Nothing in it was trained.

Source: Burns et al., 2018, arXiv 1802.01489.
"""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from bench.common.processes import BenchFailed

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["HZ", "WINDOW", "Watch", "features", "recordings"]

HZ: Final = 50
WINDOW: Final = 256
"""Samples per sensor in the model's input: five seconds, in which every exercise is repeated at least once."""
STEP: Final = HZ
"""The model runs once a second."""
BANDS: Final = ((1, 3), (3, 5), (5, 8), (8, 13), (13, 26), (26, 65))
"""Frequencies in steps of 0.2 Hz; each band is half as wide again as the one before, or more."""

Array = npt.NDArray[np.float64]


class Watch(NamedTuple):
    """A watch, identified by its wearer and wrist."""

    person: int
    is_right: bool


def recordings() -> Mapping[Watch, Mapping[str, Array]]:
    """Return each watch's recording of each exercise: a row of six values for each time.

    Raises:
        BenchFailed: The package is missing.
    """
    package = find_spec("seglearn")  # importing it needs pandas
    if package is None or package.origin is None:
        raise BenchFailed("the recordings are missing; pip install -e '.[bench]'")
    path = Path(package.origin).parent / "data" / "watch_dataset.npy"
    data = np.load(path, allow_pickle=True).item()
    found: dict[Watch, dict[str, Array]] = {}
    for values, exercise, person, side in zip(
        data["X"], data["y"], data["subject"], data["side"], strict=True
    ):
        watch = Watch(int(person), bool(side))
        found.setdefault(watch, {})[data["y_labels"][int(exercise)]] = values
    return found


def features(recording: Array) -> Array:
    """Return a row of features for each second: statistics of each sensor, and its energy in bands of frequencies."""
    starts = range(0, len(recording) - WINDOW + 1, STEP)
    windows = np.stack([recording[start : start + WINDOW] for start in starts])
    mean = windows.mean(axis=1)
    swing = (windows - mean[:, None]) * np.hanning(WINDOW)[:, None]
    energy = np.abs(np.fft.rfft(swing, axis=1)) ** 2
    bands = [np.log(energy[:, first:last].sum(axis=1) + 1e-6) for first, last in BANDS]
    return np.concatenate(
        [mean, windows.std(axis=1), windows.min(axis=1), windows.max(axis=1), *bands], axis=1
    )
