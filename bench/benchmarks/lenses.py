"""`lenses`: how far simulated cameras place people from where they are.

Each camera is calibrated by six points whose clicks are off by two pixels of 720. Boxes are exact, of people within
10 m whose feet are in view. `cautious` takes the better of an ambiguous box's two places.
A typo moves one point by 1 m. The squeezed camera first sees some upright people.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import Final

import numpy as np

from bench.cameras.optics import ASPECT, Optics
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.geometry.point_checks import calibration_flaw
from flockmq.features.cameras.options import Options

__all__ = ["run"]

CASES: Final = {
    "ideal": (Optics(), "upright", ASPECT),
    "2.8 mm": (Optics(is_bent=True), "upright", ASPECT),
    "tilt 60": (Optics(tilt_deg=60), "upright", ASPECT),
    "straight down": (Optics(4, 90), "upright", ASPECT),
    "on a robot": (Optics(0.8, 0), "upright", ASPECT),
    "1.3 m tall": (Optics(), "short", ASPECT),
    "crouching": (Optics(), "crouching", ASPECT),
    "lying": (Optics(), "lying", ASPECT),
    "lying, from above": (Optics(4, 90), "lying", ASPECT),
    "legs hidden": (Optics(), "hidden", ASPECT),
    "hidden, squeezed": (Optics(), "hidden", 4 / 3),
    "hidden, low": (Optics(1.8, 15), "hidden", ASPECT),
}
CALIBRATIONS: Final = 20
PEOPLE: Final = 50
LOST_M: Final = 20.0
"""The error of a box that gets no place."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each of `CASES`."""
    result = BenchResult("lenses")
    for name, case in in_parts(CASES.items()):
        if not only or name in only:
            result.add(
                name, **await asyncio.to_thread(_measure, *case, 1 if quick else CALIBRATIONS)
            )
    return result


def _measure(optics: Optics, posture: str, aspect: float, calibrations: int) -> dict[str, float]:
    random, ground = np.random.default_rng(0), optics.ground()
    errors, refused, typos, cpu_s = [], 0, 0, 0.0
    for _ in range(calibrations):
        pairs = optics.pairs(6, int(random.integers(len(ground))))
        pairs[:, :2] += random.normal(0, 2, (6, 2)) / (1280, 720)
        floor = tuple(map(tuple, pairs.tolist()))
        refused += bool(calibration_flaw(floor, None))
        pairs[random.integers(6), random.integers(2, 4)] += 1
        mistyped = Options(source=0, floor=tuple(map(tuple, pairs.tolist())))
        typos += bool(calibration_flaw(mistyped.floor, None) or FloorView(mistyped, aspect).warning)
        view = FloorView(Options(source=0, floor=floor), aspect)
        for x, y in random.choice(ground[:, 2:], 2 * PEOPLE if aspect != ASPECT else 0):
            view.place("person", optics.box(x, y))
        for x, y in random.choice(ground[:, 2:], PEOPLE):
            top, left, bottom, right = box = optics.box(x, y, posture, random.uniform(0, math.pi))
            if top < bottom and left < right:
                cpu_s -= time.thread_time()
                found = view.scan([Detection("person", 1.0, box)], (), ()).detections or ()
                cpu_s += time.thread_time()
                off = [
                    math.hypot(p.x_m - x, p.y_m - y)
                    for each in found
                    for p in (each, each.other)
                    if p
                ] or [LOST_M]
                errors.append((off[0], min(off)))
    (median, _), (high, cautious) = 100 * np.percentile(errors, (50, 95), axis=0)
    return {
        "median_cm": float(median),
        "p95_cm": float(high),
        "cautious_p95_cm": float(cautious),
        "refused_percent": 100 * refused / calibrations,
        "typos_named_percent": 100 * typos / calibrations,
        "box_us": 1e6 * cpu_s / len(errors),
    }
