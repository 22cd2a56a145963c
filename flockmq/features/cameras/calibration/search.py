"""Finds a camera from its boxes and the fleet's objects, without a first guess.

1. For some lenses, the sizes of the boxes give the camera's tilt and height (single-view metrology). That puts all
   boxes on a floor which is right except for a turn and a shift.
2. Each box votes, with each object of the same moment, for a turn, a shift and a delay (a Hough transform). Votes with
   the objects of other moments are subtracted, so that a busy place attracts nothing.
3. The best candidates are refined (`matching.py`).

This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.calibration.matching import Freedom, Guess
from flockmq.features.cameras.geometry.camera import Array, Camera, axes_of, rays_of
from flockmq.features.cameras.geometry.fitting import may_be_squeezed
from flockmq_agent.core.interfaces.images import Intrinsics

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.cameras.calibration.matching import Matcher

LENSES: Final = ((0.6, 0.0), (0.9, -0.3), (0.85, 0.0), (1.2, -0.2), (1.7, 0.0), (2.5, 0.0))
"""The first guesses of the focal length, in image heights, and of `bend`: views from 112 to 40 degrees wide."""
DELAYS_S: Final = (-0.3, 0.1, 0.5, 1.0, 1.5)
"""The first guesses of the delay. Between two of them, a walker crosses about two cells."""
HEIGHTS_M: Final = (0.3, 0.45, 0.65, 1.0, 1.5, 2.2)
"""The first guesses for a kind of unknown height: from a flat robot to a forklift."""
CEILINGS_M: Final = (3.0, 4.0, 5.5, 7.5)
"""The first guesses for the height of a camera that looks down, where the sizes of boxes do not tell it."""
CELL_M: Final = 0.35
"""The least width of the cells in which votes are counted: the usual error of a first guess."""
CELLS: Final = 96
"""The cells along a side. A larger floor wraps around, which only adds to the votes of chance."""
VOTERS: Final = 200
CANDIDATES: Final = 14
"""How many boxes vote, and how many results are refined. Each stage takes about a second in a crowd."""


def search(
    matcher: Matcher, kind: str, height_m: float | None, lens: Intrinsics | None
) -> tuple[Guess, Array] | None:
    """Return the best guess and its covariance; None without objects. Height and lens are given if they are known."""
    freedom = Freedom(x_m=30, y_m=30, z_m=30, log_height=0.05 if height_m else 0.5)
    lenses = [lens] if lens else [Intrinsics((f / matcher.aspect, f), bend=(b,)) for f, b in LENSES]
    if lens is None:
        freedom = freedom._replace(
            log_focal=0.6, bend=0.2, log_stretch=0.2 * may_be_squeezed(matcher.aspect)
        )
    starts = []
    for height in (height_m,) if height_m else HEIGHTS_M:
        starts += [_by_sizes(matcher, candidate, height) for candidate in lenses]
    down = axes_of(0, math.pi / 2, 0)
    starts += [
        Guess(Camera(lenses[len(lenses) // 3], np.array([0, 0, z]), down), 0, height_m or 1.0)
        for z in CEILINGS_M
    ]
    voted = [
        peak
        for start in starts
        for delay_s in DELAYS_S
        for peak in _votes(matcher, sized(matcher, start, kind)._replace(delay_s=delay_s))
    ]
    if not voted:
        return None
    voted.sort(key=lambda peak: -peak[0])
    rough = [
        matcher.refine(guess, freedom, (12, 9, 7, 6, 5, 5, 4))[0] for _, guess in voted[:CANDIDATES]
    ]
    best = sized(matcher, max(rough, key=matcher.score), kind)
    return matcher.refine(best, freedom, (6, 6, 5, 5, 5, *[4] * 8))


def sized(matcher: Matcher, guess: Guess, kind: str) -> Guess:
    """Return a guess with the radius of the objects. All but people are taken to be as deep as they are wide."""
    if kind == "person":
        return guess
    middles, half = _middles(matcher), np.outer(matcher.widths, (0.5, 0))
    left, right = (_at_half_height(guess, middles + offset) for offset in (-half, half))
    return guess._replace(radius_m=float(np.median(np.hypot(*(right - left).T))) / 2)


def _middles(matcher: Matcher) -> Array:
    return np.column_stack([matcher.boxes[:, 0], matcher.boxes[:, 1:].mean(axis=1)])


def _at_half_height(guess: Guess, points: Array) -> Array:
    position = guess.camera.position - (0, 0, guess.height_m / 2)
    return guess.camera._replace(position=position).on_floor(points)


def _by_sizes(matcher: Matcher, lens: Intrinsics, height_m: float) -> Guess:
    """Return the camera above the origin whose tilt and height explain the boxes' sizes best."""
    tilts = np.radians(np.arange(0, 71.0))[:, None]
    rays = (rays_of(lens, matcher.boxes[:, [0, edge]]) for edge in (1, 2))
    foot, head = (np.tan(tilts + np.arctan2(ray[:, 1], ray[:, 2])) for ray in rays)
    # These are the logarithms of the objects' heights, as fractions of the camera's height.
    fractions = np.log(np.maximum(1 - head / np.maximum(foot, 1e-3), 1e-3))
    usual = np.median(fractions, axis=1, keepdims=True)
    best = (
        np.where(foot > 0.01, np.minimum(abs(fractions - usual), 0.15), 0.15).mean(axis=1).argmin()
    )
    position = np.array([0, 0, height_m / np.exp(usual[best, 0])])
    return Guess(Camera(lens, position, axes_of(0, tilts[best, 0], 0)), 0, height_m)


def _votes(matcher: Matcher, start: Guess) -> Iterator[tuple[float, Guess]]:
    """Yield the votes and the guess of the two best turns and shifts. Places are complex numbers here."""
    camera = start.camera
    tilt = math.asin(-camera.axes[2, 2])
    places = (
        _at_half_height(start, _middles(matcher))
        if tilt > 1
        else camera.on_floor(matcher.boxes[:, :2])
    )
    own = places[:VOTERS] @ (1, 1j)
    middle = np.median(own.real) + 1j * np.median(own.imag)
    cell_m = float(np.clip(0.1 * np.median(abs(own - middle)), CELL_M, 3 * CELL_M))
    moments = matcher.times[:VOTERS], matcher.wrong_times[:VOTERS]
    theirs = np.stack([matcher.objects(at_s - start.delay_s)[0] @ (1, 1j) for at_s in moments])
    is_chance, box, _ = placed = np.nonzero(np.isfinite(theirs))
    targets, arms, peaks = theirs[placed] / cell_m, (own[box] - middle) / cell_m, []
    weights = np.where(is_chance, -0.9, 1.0)
    for heading in np.radians(np.arange(0, 360, 8)):
        shifts = targets - arms * np.exp(1j * heading)
        rows, columns = (
            np.floor(coordinates).astype(int) % CELLS for coordinates in (shifts.real, shifts.imag)
        )
        grid = np.bincount(rows * CELLS + columns, weights, CELLS**2).reshape(CELLS, CELLS)
        for axis in (0, 1):
            grid += np.roll(grid, -1, axis)
        if (votes := grid.max()) > 0:
            peaks.append((votes, heading, divmod(grid.argmax(), CELLS), shifts))
    for _ in range(2):
        if peaks:
            votes, heading, (row, column), shifts = max(peaks, key=lambda peak: peak[0])
            peaks = [peak for peak in peaks if math.cos(peak[1] - heading) < 0.85]
            shifts = shifts[
                ((shifts.real - row) % CELLS <= 2) & ((shifts.imag - column) % CELLS <= 2)
            ]
            place = (
                np.median(shifts.real) + 1j * np.median(shifts.imag)
            ) * cell_m - middle * np.exp(1j * heading)
            position = np.array([place.real, place.imag, camera.position[2]])
            yield (
                votes,
                start._replace(camera=Camera(camera.lens, position, axes_of(heading, tilt, 0))),
            )
