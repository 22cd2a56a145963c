"""The ground that a camera covers, that masks and loads hide, and a grid on it. This module does no I/O."""

from __future__ import annotations

import math
from itertools import groupby, permutations
from typing import TYPE_CHECKING, Final, TypeAlias

import numpy as np
import numpy.typing as npt
from numpy.lib.stride_tricks import sliding_window_view

from flockmq_agent.contract.payloads.floor import BLIND_POINTS_MAX, BLIND_SPOTS_MAX
from flockmq_agent.world.floor.geometry import cross_product

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.features.cameras.geometry.camera import Array, Camera
    from flockmq_agent.contract.payloads.floor import Point, Polygon

Flags: TypeAlias = npt.NDArray[np.bool_]

OUTLINE_POINTS_MAX: Final = 24
"""Maximum points of a coverage, which travels in every report."""
MASK_MARGIN: Final = 0.005
"""By which fraction of the image a mask is widened, so that its simplified outline still contains it."""
GRID_CELLS_MAX: Final = 30
"""Maximum cells of the floor's grid along a side; more cannot be told apart in an image."""


def covered_ground(
    camera: Camera, reach_m: float, height_m: float, pixels: tuple[int, int] | None, pixels_min: int
) -> Polygon:
    """Return the ground in the image and within reach on which an object is large enough to detect; may be empty.

    Args:
        camera: The camera.
        reach_m: How far its calibration is trusted.
        height_m: The object's height.
        pixels: Width and height of the image in the detector's input; None if they are unknown.
        pixels_min: The least height in that input at which the detector finds an object.
    """

    def is_covered(places: Array) -> Flags:
        away = places - camera.position[:2]
        distances = np.hypot(*away.T) + 1e-9
        covered: Flags = camera.shows(places) & (distances <= reach_m)
        if pixels is not None:
            # The object is turned to face the camera: from above, a person is shorter but no smaller in scale.
            slope = np.arctan2(camera.position[2] - height_m / 2, distances)
            back, up = away * (np.sin(slope) / distances)[:, None], np.cos(slope)
            low, high = (
                camera.project(places + half * back, height_m / 2 + half * up)
                for half in (-height_m / 2, height_m / 2)
            )
            covered &= np.hypot(*((high - low) * pixels).T) >= pixels_min
        return covered

    seeds = camera.on_floor(_lattice(np.array([(0.0, 0.0), (1.0, 1.0)])))
    return _outline(is_covered, seeds, 2 * reach_m, OUTLINE_POINTS_MAX)


def masked_ground(camera: Camera, reach_m: float, mask: Sequence[Point]) -> Polygon:
    """Return the ground that the convex hull of a mask hides, to well beyond the reach; may be empty."""
    hull = [
        (a, b)
        for a, b in permutations(set(mask), 2)
        if all(cross_product(a, b, corner) >= -1e-12 for corner in mask)
    ]
    lines = np.array([np.cross((*a, 1), (*b, 1)) / math.dist(a, b) for a, b in hull])

    def is_hidden(places: Array) -> Flags:
        depths = camera.project(places) @ lines[:, :2].T + lines[:, 2]
        is_near = np.hypot(*(places - camera.position[:2]).T) <= 1.2 * reach_m
        return np.asarray(is_near & (depths.min(axis=1) >= -MASK_MARGIN))

    seeds = camera.on_floor(np.r_[mask, _lattice(np.array(mask))])
    return _outline(is_hidden, seeds, 2.4 * reach_m, BLIND_POINTS_MAX // BLIND_SPOTS_MAX)


def ground_in_tiles(camera: Camera, reach_m: float, tiles: Flags) -> tuple[Polygon, ...]:
    """Return the ground within reach that some tiles of the image show, with the gaps within each column of tiles."""
    rows, columns = tiles.shape
    corners = np.stack(np.meshgrid(np.linspace(0, 1, columns + 1), np.linspace(0, 1, rows + 1)), -1)
    away = camera.on_floor(corners) - camera.position[:2]
    distances = np.linalg.norm(away, axis=-1, keepdims=True)
    places = camera.position[:2] + away / np.maximum(distances / (1.2 * reach_m), 1)
    is_near = sliding_window_view(distances[..., 0] < reach_m, (2, 2)).any(axis=(2, 3))
    spans = [np.flatnonzero(column_tiles) for column_tiles in (tiles & is_near).T]
    polygons = []
    for has_tiles, run in groupby(range(columns), key=lambda column: len(spans[column]) > 0):
        if has_tiles:
            sides = [(spans[column], column + side) for column in run for side in (0, 1)]
            upper = [(span[0], at) for span, at in sides]
            lower = [(span[-1] + 1, at) for span, at in reversed(sides)]
            polygons.append(
                tuple(tuple(places[corner].tolist()) for corner in dict.fromkeys(upper + lower))
            )
    return tuple(polygons)


def floor_grid(camera: Camera, places: Array) -> list[list[list[float]]]:
    """Return the lines of a grid around places, as image points. Cells are a metre wide, or a power of ten."""
    low, high = places.min(axis=0), places.max(axis=0)
    cell_m = 10.0 ** max(0, math.ceil(math.log10((high - low).max() / GRID_CELLS_MAX)))
    first, cells = np.floor(low / cell_m) - 1, np.ceil((high - low) / cell_m).astype(int) + 3
    xs, ys = ((first[axis] + np.arange(cells[axis])) * cell_m for axis in (0, 1))
    corners = camera.project(np.stack(np.meshgrid(xs, ys), axis=-1))
    near = (line[abs(line - 0.5).max(axis=1) < 2] for line in (*corners, *corners.swapaxes(0, 1)))
    return [line.round(4).tolist() for line in near if len(line) > 1]


def _lattice(points: Array) -> Array:
    """Return image points that fill the bounding box of some."""
    steps = np.linspace(points.min(axis=0), points.max(axis=0), 32)
    return np.stack(np.meshgrid(*steps.T), axis=-1).reshape(-1, 2)


def _outline(
    contains: Callable[[Array], Flags], seeds: Array, width_m: float, points_max: int
) -> Polygon:
    """Return the outline of a roughly convex area, by bisection in all directions from the middle of its seeds."""
    seeds = seeds[contains(seeds)]
    if not len(seeds):
        return ()
    middle = seeds[np.hypot(*(seeds - seeds.mean(axis=0)).T).argmin()]
    angles = np.radians(np.arange(0, 360, 0.5))
    directions = np.c_[np.cos(angles), np.sin(angles)]
    points = np.tile(middle, (len(angles), 1))
    for halving in range(1, 15):
        further = points + directions * width_m / 2**halving
        points = np.where(contains(further)[:, None], further, points)
    # The corner with the smallest triangle goes first (Visvalingam and Whyatt 1993).
    corners = points @ (1, 1j)
    negligible = 2e-3 * corners.var()
    while len(corners) > 3:
        sides = np.diff(np.concatenate([corners[-1:], corners, corners[:1]]))
        areas = abs((sides[1:] * sides[:-1].conj()).imag)
        if len(corners) <= points_max and areas.min() > negligible:
            break
        corners = np.delete(corners, areas.argmin())
    return tuple((corner.real, corner.imag) for corner in corners.tolist())
