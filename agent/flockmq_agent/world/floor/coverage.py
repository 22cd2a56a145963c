"""Computes which areas of the floor are watched by sensors, for commands, zones, rules, grids and the live page.

A point is watched for a kind if an observer that detects this kind covers it, and no observer has detected something of
this kind there that it cannot place. Ground needs no watching where nobody can stand: in a shelf, outside of the walls,
or in a gap of less than about 0.3 m.
"""

from __future__ import annotations

from functools import cache, lru_cache, partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flockmq_agent.world.floor.geometry import contains, covers_point, depth_in, has_circle
from flockmq_agent.world.floor.raster import Window, bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Coverage, Point, Polygon, Unplaced
    from flockmq_agent.world.floor.ground import Ground
    from flockmq_agent.world.floor.observing import Observing

MASKS_MAX: Final = 256
"""Maximum cached bit masks of covered areas: enough for 100 observers on two grids. Distant areas take no room."""
SURVEYS_MAX: Final = 16
"""Maximum cached results of `survey`. A decision's inputs and deadlines all check the coverage of the same area."""


class Raster(Protocol):
    """A grid whose cells are the bits of an integer."""

    @property
    def everything(self) -> int:
        """The mask of all cells."""

    def mask(self, polygon: Polygon) -> int:
        """Return the cells whose centres are in a polygon."""


class Views(NamedTuple):
    """The areas that observers cover near some ground, and the detections there that they cannot locate."""

    coverages: tuple[Coverage, ...]
    """The coverages of the usable scans, the newest first."""
    unplaced: tuple[Unplaced, ...] = ()


def survey(ground: Ground, views: Views, kind: str | None) -> tuple[int | None, int]:
    """Cover an area with the observers' scans, the newest first, until no gap is left.

    So each point is as old as the newest scan that covers it. A scan of other ground or other kinds neither renews nor
    ages it, and a slow observer does no harm where a quick one looks too.

    Args:
        ground: The ground.
        views: The observers' views of it.
        kind: The kind that must be detected; the empty text for all kinds, and None for any.

    Returns:
        The index of the oldest coverage that is needed, or None if no point is watched; and the cells on which
        somebody could stand unseen.
    """
    detecting = tuple([each if _detects(each, kind) else None for each in views.coverages])
    return _survey(ground, detecting, _trusted(ground.window, views, kind))


@lru_cache(maxsize=SURVEYS_MAX)
def _survey(
    ground: Ground, coverages: tuple[Coverage | None, ...], trusted: int
) -> tuple[int | None, int]:
    """Survey an area with the coverages for one kind. Kinds that the same observers detect share the result."""
    window, unseen, oldest = ground.window, ground.open_cells, None
    gaps = window.without_slivers(unseen) & ground.cells
    for index, coverage in enumerate(coverages):
        if gaps and coverage and (seen := _seen_on(ground, coverage) & trusted & unseen):
            unseen ^= seen
            if (left := window.without_slivers(unseen) & gaps) != gaps:
                oldest, gaps = index, left
    return oldest, gaps


def watched_cells(raster: Raster, views: Views, kinds: Iterable[str | None]) -> int:
    """Return the cells of a grid that are watched for each of some kinds."""
    cells, seen_by = raster.everything, cache(partial(_seen, raster))
    for kind in kinds:
        unseen = cells = cells & _trusted(raster, views, kind)
        for coverage in views.coverages:
            if unseen and _detects(coverage, kind):
                unseen &= ~seen_by(coverage)
        cells &= ~unseen
    return cells


def may_hide(observer: Observing, ground: Ground, kind: str | None) -> bool:
    """Return whether an observer has a detection of a kind that it cannot locate, and that may be in an area."""
    unplaced = observer.report.unplaced
    return unplaced is not None and bool(
        ground.cells & ~_trusted(ground.window, Views((), (unplaced,)), kind)
    )


def may_see(observer: Observing, ground: Ground) -> bool:
    """Return whether a working observer covers part of an area, or might do so because it states no coverage."""
    covers = observer.report.covers
    return not observer.is_blind and (
        covers is None or bool(_seen_on(ground, covers) & ground.cells)
    )


@lru_cache(maxsize=1)  # several rules in a row ask about a track that has ended
def distance_m(coverage: Coverage, place: Point) -> float:
    """Return the distance from a place to a coverage; 0 if it is covered."""
    if covers_point(coverage, *place):
        return 0.0
    in_spots = (depth_in(spot, *place) for spot in coverage.blind)
    return max([-depth_in(coverage.outline, *place), *in_spots])


def is_within(coverage: Coverage, place: Point, margin_m: float) -> bool:
    """Return whether a place is covered, within a margin. A bounding box rejects the many distant places."""
    (left, bottom, right, top), (x, y) = bounds_of(coverage.outline), place
    if max(left - x, bottom - y, x - right, y - top) > margin_m:
        return False
    return distance_m(coverage, place) <= margin_m if margin_m else covers_point(coverage, x, y)


def hides(unplaced: Unplaced, place: Point, kind: str) -> bool:
    """Return whether an observer's detections without a position may include an object of `kind` at `place`."""
    return _may_be(unplaced, kind) and (
        unplaced.ground is None or contains(unplaced.ground, *place)
    )


def _may_be(unplaced: Unplaced, kind: str | None) -> bool:
    return not kind or not unplaced.kinds or kind in unplaced.kinds


def _detects(coverage: Coverage, kind: str | None) -> bool:
    return kind is None or not coverage.kinds or kind in coverage.kinds


def _trusted(raster: Raster, views: Views, kind: str | None) -> int:
    """Return the cells on which an empty scan means that nobody is there."""
    cells = raster.everything
    for unplaced in views.unplaced:
        if _may_be(unplaced, kind):
            cells &= 0 if unplaced.ground is None else ~raster.mask(unplaced.ground)
    return cells


def _seen(raster: Raster, coverage: Coverage) -> int:
    cells = raster.mask(coverage.outline)
    for spot in coverage.blind if cells else ():
        cells &= ~raster.mask(spot)
    return cells


def _seen_on(ground: Ground, coverage: Coverage) -> int:
    """Return a mask of the cells that an observer covers, which is exact only within the area `ground`.

    Most observers cover all of that area or none of it, so their outlines need not be rasterised.
    """
    (left, bottom, right, top), ((x, y), radius_m) = bounds_of(coverage.outline), ground.circle
    depth_m = min(x - left, y - bottom, right - x, top - y)
    if depth_m < -radius_m:
        return 0
    if depth_m >= radius_m and not coverage.blind and has_circle(coverage.outline, *ground.circle):
        return ground.window.everything
    return _seen_in(ground.window, coverage)


@lru_cache(maxsize=MASKS_MAX)
def _seen_in(window: Window, coverage: Coverage) -> int:
    return _seen(window, coverage)
