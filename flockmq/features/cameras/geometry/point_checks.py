"""Checks the floor points of a calibration, and names the one that is wrong. This module does no I/O.

Each check returns the end of a sentence with the remedy, or an empty text.
"""

from __future__ import annotations

import math
from itertools import combinations
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.geometry.fitting import (
    fit_camera,
    homography,
    is_mirrored,
    real_camera,
)
from flockmq_agent.world.floor.geometry import cross_product

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.cameras.geometry.camera import Array, Camera
    from flockmq.features.cameras.geometry.fitting import Pairs
    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.core.interfaces.images import Intrinsics

PAIRS_MAX: Final = 32
"""Maximum point pairs. More than a dozen add little."""
THIN: Final = 0.02
"""Three points are in a line if their triangle's height is less than this fraction of its longest side."""
RESIDUAL_MAX: Final = 0.05
"""The largest distance, as a fraction of the image, between a pair's point and where all pairs together put it."""
RESIDUAL_MAX_M: Final = 0.5
"""A point that is further than this from where the others put it matters: it is the width of a person."""
TYPO_COST: Final = 14.0
"""By how much a fit must improve without one pair for that to be wrong. Chance does so once in a thousand times."""
TYPO_FRACTION: Final = 0.8
"""The fraction of the squared residuals that a wrong pair causes. Small errors in all points spread more evenly."""
GROSS: Final = 1.6
"""By this factor a typo exceeds the limits before it is refused, so that points which are merely sloppy still load."""
SUSPECTS_MAX: Final = 8
"""Maximum pairs that are left out in turn, the worst first. Each takes about 5 ms."""
MIRRORED: Final = (
    "is mirrored, which puts people on the wrong side of robots; "
    "seen from above, y must point to the left of x, so negate y or swap x and y"
)


def calibration_flaw(pairs: Pairs, lens: Intrinsics | None) -> str:
    """Return why new point pairs are refused."""
    if flaw := _form_flaw(pairs) or contradiction(pairs, lens):
        return flaw
    # Four pairs always fit, and stored calibrations with four may be mirrored.
    return MIRRORED if len(pairs) > 4 and is_mirrored(np.array(pairs, np.float64), lens) else ""


def fatal_flaw(pairs: Pairs, lens: Intrinsics | None) -> str:
    """Return why the pairs in device.toml are refused. Mirrored ones load, and are a problem in the status."""
    return _form_flaw(pairs) or contradiction(pairs, lens)


def _form_flaw(pairs: Pairs) -> str:
    if not 4 <= len(pairs) <= PAIRS_MAX:
        return f"has {len(pairs)} point pairs; give 4 to {PAIRS_MAX}, each as [x, y in the image, x, y in metres]"
    for pair in pairs:
        if not all(abs(number) < 1e12 for number in pair):
            return f"has the pair {list(pair)}; give finite numbers"
        if not (0 <= pair[0] <= 1 and 0 <= pair[1] <= 1):
            return (
                f"has the image point {list(pair[:2])}, which looks like pixels or metres; begin each pair with x and "
                "y as fractions from 0 to 1: divide pixels by the image's width and height"
            )
    image, floor = [(u, v) for u, v, _, _ in pairs], [(x, y) for _, _, x, y in pairs]
    for where, places in (("in the image", image), ("on the floor", floor)):
        if not _has_quadrilateral(places):
            return f"has its points in a line {where}; choose four of which no three are in a line, far apart"
    return ""


def contradiction(pairs: Pairs, lens: Intrinsics | None) -> str:
    """Return why no camera explains all pairs, which are well formed."""
    points = np.array(pairs, np.float64)
    if typo := _typo(pairs, lens, GROSS):
        return typo
    camera = fit_camera(pairs, lens).camera
    off = np.hypot(*(camera.project(points[:, 2:]) - points[:, :2]).T)
    if off.max() > RESIDUAL_MAX:
        if (np.c_[points[:, 2:], np.ones(len(pairs))] @ homography(points)[2]).min() <= 0:
            return "has pairs that no camera can see like this; two of the floor's points are probably swapped"
        worst = int(off.argmax())
        return (
            f"has pairs that contradict each other{' or lens' if lens else ''}, the worst by "
            f"{residuals_m(points, camera)[worst]:.1f} m: {list(pairs[worst])}; measure them again, on the floor itself"
        )
    return ""


def calibration_warning(pairs: Pairs, lens: Intrinsics | None, camera: Camera) -> str:
    """Return what is questionable about pairs that do not contradict each other."""
    points = np.array(pairs, np.float64)
    if is_mirrored(points, lens):
        return MIRRORED
    if typo := _typo(pairs, lens, 1.0):
        return typo
    residuals = residuals_m(points, camera)
    if residuals.max() <= RESIDUAL_MAX_M:
        return ""
    worst = residuals.argmax()
    return f"misses its point {worst + 1} by {residuals[worst]:.1f} m; measure the points again, or add more"


def residuals_m(points: Array, camera: Camera) -> Array:
    """Return how far each pair's place is from where a camera puts its image point."""
    return np.asarray(np.hypot(*(camera.on_floor(points[:, :2]) - points[:, 2:]).T))


def _typo(pairs: Pairs, lens: Intrinsics | None, leniency: float) -> str:
    """Return the flaw of the one pair without which all others agree; empty if none exceeds the limits by a factor."""
    points, (camera, cost) = np.array(pairs, np.float64), fit_camera(pairs, lens)
    if cost <= TYPO_COST or len(pairs) == 4:
        return ""
    fits = {}
    for index in np.argsort(-residuals_m(points, camera))[:SUSPECTS_MAX]:
        others = np.delete(points, index, axis=0)
        if _has_quadrilateral([(x, y) for x, y in others[:, 2:].tolist()]):
            fits[index] = real_camera(others, lens)
    index = min(fits, key=lambda left_out: fits[left_out].cost)
    camera, rest = fits[index]
    residual_m = residuals_m(points, camera)[index]
    if (
        cost - rest < max(leniency**2 * TYPO_COST, TYPO_FRACTION * cost)
        or residual_m <= leniency * RESIDUAL_MAX_M
    ):
        return ""
    x, y = camera.on_floor(points[index, :2])
    return (
        f"has pairs that contradict each other: the others put point {index + 1}, {points[index].round(4).tolist()}, "
        f"{residual_m:.1f} m away at [{x:.1f}, {y:.1f}]; measure that one again first, on the floor itself"
    )


def _has_quadrilateral(points: Sequence[Point]) -> bool:
    def is_triangle(a: Point, b: Point, c: Point) -> bool:
        longest = max(math.dist(a, b), math.dist(b, c), math.dist(a, c))
        return abs(cross_product(a, b, c)) > THIN * longest * longest

    return any(
        all(is_triangle(*three) for three in combinations(four, 3))
        for four in combinations(points, 4)
    )
