"""Matches boxes to the fleet's objects, and improves a camera by the matches in turn (iterative closest point).

Nobody says which box is which object. This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.cameras.calibration.traffic import STEP_S
from flockmq.features.cameras.geometry.bodies import UPRIGHT
from flockmq.features.cameras.geometry.camera import Array, Camera, turned
from flockmq_agent.core.interfaces.images import Intrinsics

if TYPE_CHECKING:
    from collections.abc import Sequence

BOX_ERROR: Final = 0.05
"""The error of a box's middle and edges, as a fraction of its longer side."""
GATE: Final = 3.0
"""The standard deviations within which a box matches an object."""
MATCHES_MIN: Final = 8
"""With fewer matches, a step would fit their noise."""
NUDGE: Final = 1e-5
"""The step of numerical derivatives."""


class Freedom(NamedTuple):
    """The standard deviation by which each parameter may leave its first guess; 0 fixes it."""

    pan: float = 1.0
    tilt: float = 1.0
    roll: float = 1.0
    x_m: float = 0.0
    y_m: float = 0.0
    z_m: float = 0.0
    log_focal: float = 0.0
    log_stretch: float = 0.0
    bend: float = 0.0
    delay_s: float = 0.5
    log_height: float = 0.05


class Guess(NamedTuple):
    """A camera, the delay of its frames, and the size of the objects that it sees."""

    camera: Camera
    delay_s: float
    height_m: float
    radius_m: float = UPRIGHT[0][1]

    def changed(self, change: Array) -> Guess:
        """Return the guess after a change of the parameters, which are in the order of `Freedom`."""
        lens, position, axes, _ = self.camera
        zoom, stretch, bend, delay_s, growth = change[6:].clip(-2, 2).tolist()
        focal = lens.focal[0] * math.exp(zoom + stretch), lens.focal[1] * math.exp(zoom)
        lens = Intrinsics(
            focal, lens.centre, (min(lens.bend[0] + bend, 0.05),) if bend else lens.bend
        )
        camera = Camera(lens, position + change[3:6], turned(axes, change[:3]))
        return Guess(
            camera, self.delay_s + delay_s, self.height_m * math.exp(growth), self.radius_m
        )

    def boxes(self, places: Array) -> Array:
        """Return the middle, the lower edge and the upper edge of the boxes of upright objects."""
        right = self.camera.axes[0]
        ahead = self.radius_m * np.array([-right[1], right[0]])
        near_and_far = np.stack([places - ahead, places + ahead])
        points = np.concatenate(
            [self.camera.project(near_and_far, z_m) for z_m in (0.0, self.height_m)]
        )
        u, v = points[..., 0], points[..., 1]
        return np.stack([u.mean(axis=0), v.max(axis=0), v.min(axis=0)], axis=-1)


def edges_and_errors(rows: Array, aspect: float) -> tuple[Array, Array]:
    """Return rows of `Traffic.boxes` in the form of `Guess.boxes`, and their errors."""
    _, top, left, bottom, right = rows.T
    sides = np.maximum(bottom - top, (right - left) * aspect)
    return np.c_[(left + right) / 2, bottom, top], np.outer(sides, (1 / aspect, 1, 1)) * BOX_ERROR


class Matcher:
    """A sample of a camera's boxes, with the objects that they may show.

    Args:
        rows: See `Traffic.boxes`.
        objects: See `Traffic.objects`.
        aspect: Aspect ratio (width / height) of the camera's frames.
        count: The size of the sample.
    """

    def __init__(self, rows: Array, objects: Array, aspect: float, count: int) -> None:
        random = np.random.default_rng(0)
        # Whoever stands still gives the same box again and again, so rare places are preferred.
        cells = (rows[:, 2] + rows[:, 4]) * 16 // 1 * 100 + rows[:, 3] * 18 // 1
        _, cell, repeats = np.unique(cells, return_inverse=True, return_counts=True)
        chosen = np.argsort(random.random(len(rows)) * repeats[cell])[:count]
        self.times = rows[chosen, 0]
        self.cells = cell[chosen]
        """The number of each box's place in the image."""
        self.wrong_times = random.permutation(self.times)
        """Times at which boxes match objects only by chance."""
        self.boxes, self.errors = edges_and_errors(rows[chosen], aspect)
        self.widths = rows[chosen, 4] - rows[chosen, 2]
        self.aspect = aspect
        self._objects = objects

    def objects(self, times: Array) -> tuple[Array, Array]:
        """Return the places and velocities of all objects at each time."""
        steps = np.rint(times / STEP_S).clip(0, len(self._objects) - 1).astype(int)
        gaps, states = times - steps * STEP_S, self._objects[steps]
        gaps = np.where(abs(gaps) <= STEP_S, gaps, np.nan)
        return states[..., :2] + gaps[:, None, None] * states[..., 2:], states[..., 2:]

    def match(self, guess: Guess, times: Array) -> tuple[Array, Array, Array]:
        """Return for each box the squared distance to its best object, and that object's place and velocity."""
        places, velocities = self.objects(times - guess.delay_s)
        box, _ = placed = np.nonzero(np.isfinite(places[..., 0]))
        residuals = (guess.boxes(places[placed]) - self.boxes[box]) / self.errors[box]
        squares = np.full(places.shape[:2], np.inf)
        squares[placed] = np.einsum("ij,ij->i", residuals, residuals)
        best = np.arange(len(times)), squares.argmin(axis=1)
        return squares[best], places[best], velocities[best]

    def score(self, guess: Guess) -> float:
        """Return how well a guess explains the boxes, from 0 to 1."""
        return float(np.exp(-self.match(guess, self.times)[0] / (2 * GATE)).mean())

    def refine(self, start: Guess, freedom: Freedom, gates: Sequence[float]) -> tuple[Guess, Array]:
        """Return a better guess and its covariance, after a Gauss-Newton step with the matches in each gate."""
        (free,), unit = np.nonzero(np.array(freedom)), np.eye(len(freedom))
        change, prior = np.zeros(len(freedom)), np.diag(np.array(freedom)[free] ** -2.0)
        guess, information = start, prior
        for gate in gates:
            squares, places, velocities = self.match(guess, self.times)
            used = squares < gate * gate
            if used.sum() < MATCHES_MIN:
                break
            # Boxes at one place share their errors, so together they count little more than one.
            repeats = np.bincount(self.cells[used])[self.cells[used]]
            weights = ((1 - squares[used] / gate**2) / repeats**0.25)[:, None] / self.errors[used]
            places, velocities, boxes = places[used], velocities[used], self.boxes[used]
            residuals, *nudged = (
                (
                    (variant.boxes(places - (variant.delay_s - guess.delay_s) * velocities) - boxes)
                    * weights
                ).ravel()
                for variant in (
                    guess,
                    *(start.changed(change + step) for step in unit[free] * NUDGE),
                )
            )
            slopes = (np.array(nudged) - residuals) / NUDGE
            information = slopes @ slopes.T + prior
            change[free] -= np.linalg.solve(
                information + np.eye(len(free)), slopes @ residuals + prior @ change[free]
            )
            guess = start.changed(change)
        return guess, unit[:, free] @ np.linalg.inv(information) @ unit[free]
