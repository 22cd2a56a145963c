"""Tests whether a camera's boxes follow the others' objects. This module does no I/O.

One reference misses people whom the camera sees, and the reverse. So a frame can only have as many matches as the
smaller of its boxes and the objects in its view. Objects that stand still match at any time, and are left out.
Each frame counts alike, since a single camera places people badly at the moments when they crowd.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.calibration.matching import GATE, edges_and_errors
from flockmq.features.cameras.geometry.bodies import BORDER

if TYPE_CHECKING:
    from flockmq.features.cameras.calibration.matching import Guess, Matcher
    from flockmq.features.cameras.geometry.camera import Array

FRAMES_MAX: Final = 900
"""The size of the sample: all frames of the longest calibration, at five a second."""
MATCHED_S_MIN: Final = 15
"""The least seconds with a match. Any two paths are alike for a few seconds."""
MATCHED_FRACTION_MIN: Final = 0.92
"""Of the seconds in which a match is possible, the least fraction with one. In recordings, right references gave 0.93
and more. A reference that was seconds late, of people who mostly walked in a circle, gave up to 0.9."""
MOVING_MPS: Final = 0.1
"""The speed from which an object moves: half that of a robot that crawls."""
GAIN_MIN: Final = 0.28
"""Of the possible matches that chance does not give, the least fraction that a calibration must. In recorded crowds,
one right reference gave 0.32 and more, and wrong ones up to 0.23."""
LUCK: Final = 3.0
"""A search can fit some seconds of any path. So the fraction must also exceed this, divided by the square root of the
seconds that all objects together have spent in view: 0.55 for one walker in 30 s."""


def agrees(matcher: Matcher, guess: Guess, rows: Array) -> bool:
    """Return whether a guess matches the boxes `rows` all the time, and far better than at other times."""
    random = np.random.default_rng(0)
    all_times = np.unique(rows[:, 0])
    times = random.permutation(all_times)[:FRAMES_MAX]
    frames = [edges_and_errors(rows[rows[:, 0] == at_s], matcher.aspect) for at_s in times]
    matches, possible = _count(matcher, guess, frames, times)
    matched_s, shared_s = (len(np.unique(times[counts > 0] // 1)) for counts in (matches, possible))
    if matched_s < max(MATCHED_S_MIN, MATCHED_FRACTION_MIN * shared_s):
        return False
    chance = _mean_fraction(*_count(matcher, guess, frames, random.permutation(times)))
    in_view_s = possible.mean() * len(all_times) * np.median(np.diff(all_times))
    gain_min = max(GAIN_MIN, LUCK / math.sqrt(in_view_s))
    return _mean_fraction(matches, possible) - chance > gain_min * (1 - chance)


def _count(
    matcher: Matcher, guess: Guess, frames: list[tuple[Array, Array]], times: Array
) -> Array:
    """Return how many boxes of each frame match the moving objects of these times, and how many could."""
    counts = []
    for (boxes, errors), places, velocities in zip(
        frames, *matcher.objects(times - guess.delay_s), strict=True
    ):
        expected = guess.boxes(places[np.hypot(*velocities.T) >= MOVING_MPS])
        fits = (((expected - boxes[:, None]) / errors[:, None]) ** 2).sum(axis=2) < GATE**2
        in_view = fits.any(axis=0) | (abs(expected - 0.5) < 0.5 - BORDER).all(axis=1)
        matches = min(fits.any(axis=0).sum(), fits.any(axis=1).sum())
        counts.append((matches, min(len(boxes), in_view.sum())))
    return np.array(counts, np.float64).T


def _mean_fraction(matches: Array, possible: Array) -> float:
    return float(
        (matches / np.maximum(possible, 1)).sum() / max(int(np.count_nonzero(possible)), 1)
    )
