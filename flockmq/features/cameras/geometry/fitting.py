"""Fits a camera to pairs of a point in the image and a place on the floor.

A few pairs cannot determine a whole lens, so each parameter has a prior, and the fit is the most probable camera. Pairs
that no real camera explains, such as estimated ones, still get the homography through them. This module does no I/O.
Sources: Hartley and Zisserman 2004, sections 4.4 and 8.1, and appendix 6.
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np

from flockmq.features.cameras.geometry.camera import Array, Camera, rays_of, turned
from flockmq_agent.core.interfaces.images import Intrinsics

if TYPE_CHECKING:
    from collections.abc import Callable

Pairs: TypeAlias = tuple[tuple[float, float, float, float], ...]

CLICK_ERROR: Final = 0.003
"""The error of an image point, in image heights: two pixels of 720."""
TAPE_ERROR_M: Final = 0.02
"""The error of a measured place."""
PRIOR_ERRORS: Final = (0.8, 0.2, 0.015, 0.015)
"""How lenses differ from a pinhole whose focal length is the image's height: in the logarithm of that length, in
`bend`, and in x and y of the centre."""
SENSOR_ASPECTS: Final = (16 / 9, 4 / 3)
"""The usual shapes of image sensors. A substream may squeeze either into another shape."""
SQUEEZED_COST: Final = 4.0
"""How much better a squeezed image must fit: the odds against it are about seven to one."""
EXACT_PAIRS: Final = 12
EXACT_GAIN: Final = 3.0
"""Computed pairs, as from a self-calibration, are more exact than clicks. With this many, a fit that divides the
squared residuals by this factor is no chance, however small both are."""
UNREAL_COST: Final = 12.0
"""How much better a plain homography must fit than a real camera. Chance rarely gains that much."""
STEPS_MAX: Final = 40
"""Maximum steps of one fit. Most need fewer than ten."""
_PINHOLE: Final = Intrinsics((1.0, 1.0))


class Fit(NamedTuple):
    """A camera, and how well it explains its pairs."""

    camera: Camera
    cost: float
    """The sum of the squared residuals and departures from the priors, in standard deviations."""


@lru_cache(maxsize=32)  # the cameras of a device, each with and without its aspect
def fit_camera(pairs: Pairs, lens: Intrinsics | None, aspect: float | None = None) -> Fit:
    """Return the camera that explains pairs best. `aspect` is the frames' width over their height, if it is known."""
    points = np.array(pairs, np.float64)
    if lens is not None:
        return real_camera(points, lens)
    fits = [(real_camera(points, None), 2 * SQUEEZED_COST if aspect else 0.0)]
    if aspect:
        fits.append((real_camera(points, None, aspect), 0.0))
        others = (other for other in SENSOR_ASPECTS if abs(other / aspect - 1) > 0.1)
        fits += [(real_camera(points, None, other), SQUEEZED_COST) for other in others]
    best, _ = min(fits, key=lambda fit: fit[0].cost + fit[1])
    if aspect and may_be_squeezed(aspect) and len(pairs) >= EXACT_PAIRS:
        closest, _ = min(fits, key=lambda fit: _cost(points, fit[0].camera))
        if EXACT_GAIN * _cost(points, closest.camera) < _cost(points, best.camera):
            best = closest
    unreal = _through_homography(points, best.camera)
    return unreal if unreal.cost + UNREAL_COST < best.cost else best


def may_be_squeezed(aspect: float) -> bool:
    """Return whether frames of this shape may come from a wider sensor."""
    return aspect < 0.95 * max(SENSOR_ASPECTS)


def homography(points: Array, lens: Intrinsics = _PINHOLE) -> Array:
    """Return the matrix that takes x, y and 1 of the pairs' places to positive multiples of their rays."""
    middle = points[:, 2:].mean(axis=0)
    spread = (points[:, 2:] - middle).std()
    places = np.c_[(points[:, 2:] - middle) / spread, np.ones(len(points))]
    rays = rays_of(lens, points[:, :2])
    rows = np.einsum("nij,nk->nijk", np.cross(rays[:, None], np.eye(3)), places)
    fitted = np.linalg.svd(rows.reshape(-1, 9), full_matrices=False)[2][-1].reshape(3, 3)
    normalise = np.array([[1, 0, -middle[0]], [0, 1, -middle[1]], [0, 0, spread]]) / spread
    matrix: Array = fitted * np.copysign(1, (places @ fitted.T * rays).sum()) @ normalise
    return matrix


def is_mirrored(points: Array, lens: Intrinsics | None) -> bool:
    """Return whether the floor's y axis is clockwise from its x axis, as if the camera were below the ground."""
    return bool(np.linalg.det(homography(points, lens or _PINHOLE)) > 0)


def real_camera(points: Array, lens: Intrinsics | None, aspect: float | None = None) -> Fit:
    """Return the most probable real camera. `aspect` is the shape that the image has with square pixels."""
    errors = np.array([*PRIOR_ERRORS, 0.005 if aspect else 0.4])

    def lens_of(values: Array) -> Intrinsics:
        if lens is not None:
            return lens
        log_focal, bend, x, y, log_stretch = values.clip(-4, 4).tolist()
        focal, width = math.exp(log_focal), (aspect or 1.6) * math.exp(log_stretch)
        return Intrinsics((focal / width, focal), (0.5 + x, 0.5 + y), (min(bend, 0.05),))

    guesses = [np.array([log_focal, 0, 0, 0, 0.0]) for log_focal in (-0.5, 0, 0.5, 1.2)]
    guesses += [np.array([log_focal, -0.35, 0, 0, 0]) for log_focal in (-1.0, -0.5, 0)]
    starts = [(_first_guess(points, lens_of(guess)), guess) for guess in guesses]
    start, guess = min(starts, key=lambda pair: _cost(points, pair[0]) + pair[1][0] ** 2)
    weights = _weights(points, start)

    def camera_of(values: Array) -> Camera:
        position = start.position + values[:3] * start.position[2]
        return Camera(lens_of(values[6:]), position, turned(start.axes, values[3:6]))

    def residuals(values: Array) -> Array:
        off = camera_of(values).project(points[:, 2:]) - points[:, :2]
        return np.concatenate([(off * weights).ravel(), values[6:] / errors])

    values, cost, covariance = _least_squares(residuals, np.r_[np.zeros(6), guess])
    height_error = math.sqrt(abs(covariance[2, 2])) / max(1 + values[2], 1e-3)
    return Fit(camera_of(values)._replace(height_error=height_error), cost)


def _first_guess(points: Array, lens: Intrinsics) -> Camera:
    """Return the camera with a given lens that is nearest to the pairs' homography."""
    matrix, middle = homography(points, lens), points[:, 2:].mean(axis=0)
    left, scales, right = np.linalg.svd(matrix[:, :2], full_matrices=False)
    x, y = (left @ right).T
    to_middle, up = matrix @ (*middle, 1) / scales.mean(), np.cross(x, y)
    axes = np.c_[x, y, up * np.copysign(1, -up @ to_middle)]
    return Camera(lens, np.r_[middle, 0] - to_middle @ axes, axes)


def _through_homography(points: Array, near: Camera) -> Fit:
    """Return a camera at the place of `near`, with skewed axes that map the floor as the pairs' homography does."""
    lens = Intrinsics(near.lens.focal)
    matrix, (x, y, height) = homography(points, lens), near.position
    axes = np.c_[matrix[:, :2], -matrix @ (x, y, 1) / height] / np.linalg.norm(matrix[:, :2], 2)
    camera = Camera(lens, near.position, axes, height_error=0.5)
    return Fit(camera, _cost(points, camera))


def _weights(points: Array, camera: Camera) -> Array:
    """Return one over the error of each image point, to which the error of a near place adds."""
    distances = np.hypot(np.hypot(*(points[:, 2:] - camera.position[:2]).T), camera.position[2])
    errors = np.hypot(CLICK_ERROR, TAPE_ERROR_M / np.maximum(distances, 1.0))
    return np.outer(1 / errors, (1.5, 1.0))  # an image is about half as wide again as it is high


def _cost(points: Array, camera: Camera) -> float:
    off = camera.project(points[:, 2:]) - points[:, :2]
    return float(((off * _weights(points, camera)) ** 2).sum())


def _least_squares(
    residuals: Callable[[Array], Array], values: Array
) -> tuple[Array, float, Array]:
    """Return the values with the least squared residuals, that sum, and their covariance (Levenberg-Marquardt)."""
    now, damping, unit = residuals(values), 1.0, np.eye(len(values))
    for _ in range(STEPS_MAX):
        slopes = np.array([residuals(values + step) - now for step in unit * 1e-6]) / 1e-6
        information, before = slopes @ slopes.T, now @ now
        while damping < 1e9:
            tried = values - np.linalg.lstsq(information + damping * unit, slopes @ now, None)[0]
            if (then := residuals(tried)) @ then < before:
                values, now, damping = tried, then, damping / 5
                break
            damping *= 8
        if before - now @ now < 1e-3 * (1 + before):
            break
    return values, float(now @ now), np.linalg.pinv(information).astype(np.float64)
