"""Puts a fixed camera on the floor: a homography from four or more point pairs, and from it the place of each box.

The middle of a box's lower edge is where its object stands. The floor must be flat, and the lens must not bend lines.
The error of a place is an ellipse: a pixel covers more ground along the line of sight than across it.

If pixels are square and the optical axis is in the middle of the image, the homography also gives the camera's own
position. A person's head then gives a second distance, which still holds when others hide the feet.

This module does no I/O. Sources: Hartley and Zisserman 2004, sections 4.4 (normalised DLT) and 8.1.
"""

from __future__ import annotations

import math
from itertools import combinations
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.world.floor.geometry import cross_product

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Pose
    from flockmq_agent.sensors.camera.detection.detections import Box

    Pair = tuple[float, float, float, float]
    Matrix = npt.NDArray[np.float64]

__all__ = ["FloorCamera", "calibration_flaw", "floor_grid"]

PAIRS_MAX: Final = 32
"""Maximum point pairs. More than a dozen add little."""
THIN: Final = 0.02
"""Three points are in a line if their triangle's height is less than this share of its longest side."""
MISFIT: Final = 0.05
"""The largest distance, as a share of the image, between a pair's point and where all pairs together put it."""
EDGE_ERROR: Final = 0.04
"""The error of a box's lower edge, as a share of the box's height (measured for Faster R-CNN)."""
ERROR_M: Final = 0.08
"""The least error of a place: a box is centred on the body, not between the feet."""
HEIGHT_ERROR_M: Final = 0.1
"""How much the heights of one kind differ."""
HIDDEN_FEET: Final = 1.5
"""The feet count as hidden if they are this many standard deviations further away than the head says."""
BORDER: Final = 0.008
"""A box this near to the image's border is cut off by it."""
REACH: Final = 1.25
"""The camera covers the floor up to this multiple of the distance to its furthest point pair."""
ARC_POINTS: Final = 24
GRID_CELLS_MAX: Final = 30
"""Maximum cells of the floor's grid along a side; more cannot be told apart in an image."""


def calibration_flaw(pairs: Sequence[Pair]) -> str:
    """Return why point pairs give no homography, as the end of a sentence with the remedy; empty if they give one."""
    if not 4 <= len(pairs) <= PAIRS_MAX:
        return f"has {len(pairs)} point pairs; give 4 to {PAIRS_MAX}, each as [x, y in the image, x, y in metres]"
    for pair in pairs:
        if not all(map(math.isfinite, pair)):
            return f"has the pair {list(pair)}; give finite numbers"
        if not (0 <= pair[0] <= 1 and 0 <= pair[1] <= 1):
            return (
                f"has the image point {list(pair[:2])}, which looks like pixels or metres; begin each pair with x and "
                "y as shares from 0 to 1: divide pixels by the image's width and height"
            )
    image, floor = [(u, v) for u, v, _, _ in pairs], [(x, y) for _, _, x, y in pairs]
    for where, places in (("in the image", image), ("on the floor", floor)):
        if not _has_quadrilateral(places):
            return f"has its points in a line {where}; choose four of which no three are in a line, far apart"
    points = np.array(pairs, np.float64)
    projected = np.c_[points[:, 2:], np.ones(len(pairs))] @ _floor_to_image(points).T
    if not (projected[:, 2] > 0).all():
        return "has pairs that no camera can see like this; two of the floor's points are probably swapped"
    misfits = np.hypot(*(projected[:, :2] / projected[:, 2:] - points[:, :2]).T)
    if misfits.max() > MISFIT:
        return (
            f"has pairs that contradict each other, the worst by {misfits.max():.0%} of the image: "
            f"{list(pairs[int(misfits.argmax())])}; measure them again, all on the floor itself"
        )
    return ""


def floor_grid(pairs: Sequence[Pair]) -> list[list[list[float]]]:
    """Return the lines of a grid on the floor around the point pairs, as points in shares of the image.

    The cells are a metre wide, or a power of ten on a large floor. The pairs have no `calibration_flaw`.
    """
    points = np.array(pairs, np.float64)
    low, high = points[:, 2:].min(axis=0), points[:, 2:].max(axis=0)
    cell_m = 10.0 ** max(0, math.ceil(math.log10((high - low).max() / GRID_CELLS_MAX)))
    first, cells = np.floor(low / cell_m) - 1, np.ceil((high - low) / cell_m).astype(int) + 3
    xs, ys = ((first[axis] + np.arange(cells[axis])) * cell_m for axis in (0, 1))
    corners = np.stack([*np.meshgrid(xs, ys), np.ones((len(ys), len(xs)))], axis=-1)
    projected = corners @ _floor_to_image(points).T
    in_front = (line[line[:, 2] > 1e-3] for line in (*projected, *projected.swapaxes(0, 1)))
    return [
        (line[:, :2] / line[:, 2:])[[0, -1]].round(4).tolist() for line in in_front if len(line) > 1
    ]


def _has_quadrilateral(points: Sequence[Point]) -> bool:
    def is_triangle(a: Point, b: Point, c: Point) -> bool:
        longest = max(math.dist(a, b), math.dist(b, c), math.dist(a, c))
        return abs(cross_product(a, b, c)) > THIN * longest * longest

    return any(
        all(is_triangle(*three) for three in combinations(four, 3))
        for four in combinations(points, 4)
    )


def _floor_to_image(pairs: Matrix) -> Matrix:
    """Return the homography that fits the pairs best. It gives points before the camera a positive third coordinate."""
    middle = pairs[:, 2:].mean(axis=0)
    spread = (pairs[:, 2:] - middle).std()
    rows = []
    for u, v, x, y in np.c_[pairs[:, :2] - 0.5, (pairs[:, 2:] - middle) / spread]:
        rows += [(x, y, 1, 0, 0, 0, -u * x, -u * y, -u), (0, 0, 0, x, y, 1, -v * x, -v * y, -v)]
    fitted = np.linalg.svd(np.array(rows))[2][-1].reshape(3, 3)
    normalise = np.array([[1, 0, -middle[0]], [0, 1, -middle[1]], [0, 0, spread]]) / spread
    uncentre = np.array([[1, 0, 0.5], [0, 1, 0.5], [0, 0, 1]])
    homography: Matrix = uncentre @ (fitted * np.copysign(1, fitted[2, 2])) @ normalise
    return homography


def _camera_position(floor_to_image: Matrix, aspect: float) -> tuple[float, float, float] | None:
    """Return the camera's x, y and height; None if the view has too little perspective to tell."""
    centred = np.array([[aspect, 0, -aspect / 2], [0, 1, -0.5], [0, 0, 1]]) @ floor_to_image
    a, b = centred[:, 0], centred[:, 1]
    # The floor's axes are orthogonal and equally long, which are two equations for the focal length.
    left = np.array([2 * a[:2] @ b[:2], a[:2] @ a[:2] - b[:2] @ b[:2]])
    right = -np.array([2 * a[2] * b[2], a[2] ** 2 - b[2] ** 2])
    if (
        not 0.2**2 * (left @ right) < left @ left < 20**2 * (left @ right)
    ):  # from a fisheye to a telephoto lens
        return None
    focal = math.sqrt((left @ left) / (left @ right))
    pose = np.diag([1 / focal, 1 / focal, 1]) @ centred
    pose /= math.sqrt(np.linalg.norm(pose[:, 0]) * np.linalg.norm(pose[:, 1]))
    rotation = np.c_[pose[:, :2], np.cross(pose[:, 0], pose[:, 1])]
    x, y, height = -np.linalg.solve(rotation, pose[:, 2])
    return float(x), float(y), abs(float(height))


class FloorCamera:
    """The geometry of a fixed camera.

    Args:
        pairs: Points as x and y in shares of the image, then x and y in metres. They have no `calibration_flaw`.
        aspect: Aspect ratio (width / height) of the camera's frames.

    Attributes:
        pose: The camera's x, y and heading; None if the pairs do not tell.
        outline: The polygon on the floor that the camera covers.
    """

    def __init__(self, pairs: Sequence[Pair], aspect: float) -> None:
        to_image = _floor_to_image(np.array(pairs, np.float64))
        self._to_image: list[list[float]] = to_image.tolist()
        self._to_floor: list[list[float]] = np.linalg.inv(to_image).tolist()
        self._position = _camera_position(to_image, aspect)
        places = [(x, y) for _, _, x, y in pairs]
        middle = (sum(x for x, _ in places) / len(places), sum(y for _, y in places) / len(places))
        centre = self._position[:2] if self._position else middle
        self._reach = centre, REACH * max(math.dist(centre, each) for each in places)
        self.outline = self.area(((0, 0), (1, 0), (1, 1), (0, 1)))
        self.pose: Pose | None = None
        if self._position is not None:
            x, y = self.on_floor(0.5, 0.5) or self.on_floor(0.5, 1) or middle
            self.pose = (centre[0], centre[1], math.atan2(y - centre[1], x - centre[0]))

    def on_floor(self, u: float, v: float) -> Point | None:
        """Return the place on the floor that an image point shows; None above the horizon."""
        x, y, w = (a * u + b * v + c for a, b, c in self._to_floor)
        return (x / w, y / w) if w > 1e-9 else None

    def area(self, points: Sequence[Point]) -> Polygon:
        """Return the floor within the camera's reach that the convex hull of image points shows; may be empty."""
        (x, y), reach_m = self._reach
        angles = (step * math.tau / ARC_POINTS for step in range(ARC_POINTS))
        area = [(x + reach_m * math.cos(each), y + reach_m * math.sin(each)) for each in angles]
        to_image = np.array(self._to_image)
        for start in points:
            for end in points:
                if start != end and all(cross_product(start, end, each) >= 0 for each in points):
                    # A line in the image is a line on the floor, whose equation the homography gives.
                    a, b, c = np.cross((*start, 1), (*end, 1)) @ to_image
                    area = _clipped(area, float(a), float(b), float(c))
        return tuple(area) if len(area) >= 3 else ()

    def locate(
        self, box: Box, height_m: float | None
    ) -> tuple[float, float, tuple[float, float, float]] | None:
        """Return x, y and covariance of the object in a box; None if it does not stand on the floor within reach.

        Args:
            box: Top, left, bottom and right, as shares of the image.
            height_m: The usual height of the object's kind; None if it is unknown.
        """
        top, left, bottom, right = box
        u = (left + right) / 2
        foot, nearer = (
            self.on_floor(u, bottom),
            self.on_floor(u, bottom + EDGE_ERROR * (bottom - top)),
        )
        (centre_x, centre_y), reach_m = self._reach
        if foot is None or nearer is None or math.dist(foot, (centre_x, centre_y)) > 2 * reach_m:
            return None
        origin = self._position[:2] if self._position else nearer
        distance_m = max(math.dist(origin, foot), 1e-6)
        dx, dy = (foot[0] - origin[0]) / distance_m, (foot[1] - origin[1]) / distance_m
        along_m, across_m = math.hypot(math.dist(foot, nearer), ERROR_M), ERROR_M
        is_cut = bottom > 1 - BORDER
        by_head = self._distance_by_head(u, top, height_m)
        if by_head and distance_m - by_head[0] > (0 if is_cut else HIDDEN_FEET * by_head[1]):
            distance_m, along_m = by_head[0], math.hypot(by_head[1], along_m if is_cut else ERROR_M)
        elif is_cut:  # the object is somewhere below the image
            along_m = math.hypot(along_m, distance_m / 4 if self._position else 0.5)
        if left < BORDER or right > 1 - BORDER:
            across_m *= 2
        extra, least = min(along_m, 20.0) ** 2 - across_m**2, across_m**2
        covariance = least + extra * dx * dx, extra * dx * dy, least + extra * dy * dy
        return origin[0] + dx * distance_m, origin[1] + dy * distance_m, covariance

    def _distance_by_head(
        self, u: float, top: float, height_m: float | None
    ) -> tuple[float, float] | None:
        """Return the distance at which the ray through a box's top has the object's height, and its error."""
        if self._position is None or height_m is None or top < BORDER:
            return None
        x, y, camera_m = self._position
        head = self.on_floor(u, top)
        if head is None or camera_m < height_m + 2 * HEIGHT_ERROR_M:
            return None
        distance_m = math.dist(head, (x, y)) * (camera_m - height_m) / camera_m
        return distance_m, distance_m * HEIGHT_ERROR_M / (camera_m - height_m)


def _clipped(polygon: list[Point], a: float, b: float, c: float) -> list[Point]:
    """Return the part of a convex polygon where ax + by + c is not negative (Sutherland and Hodgman 1974)."""
    kept = []
    for (x1, y1), (x2, y2) in zip(polygon, (*polygon[1:], *polygon[:1]), strict=True):
        first, second = a * x1 + b * y1 + c, a * x2 + b * y2 + c
        if first >= 0:
            kept.append((x1, y1))
        if first * second < 0:
            share = first / (first - second)
            kept.append((x1 + share * (x2 - x1), y1 + share * (y2 - y1)))
    return kept
