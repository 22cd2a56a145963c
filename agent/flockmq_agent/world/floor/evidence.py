"""The age of what a device knows about some ground.

Each point is as old as the newest usable scan that covers it for a kind, and the ground is as old as its oldest point.
So a scan of other ground or other kinds neither renews nor ages it, and a slow observer does no harm where a quick one
looks too. This module does no I/O and reads no clock.
"""

from __future__ import annotations

import math
from functools import lru_cache
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Coverage
    from flockmq_agent.world.floor.ground import Ground
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.floor.raster import Window

__all__ = ["Evidence", "Survey", "may_see", "survey"]

MASKS_MAX: Final = 256
"""Cached masks of coverages: those of a hundred observers in two windows. Distant ones take no room."""


class Evidence(NamedTuple):
    """One thing on which a decision rests. The least of several is the oldest."""

    at_ns: float
    """When it was measured, on this device's monotonic clock; minus infinity if it is missing."""
    text: str
    """What it is, such as `the scan of camera-1`; or a clause that says what is missing."""

    @classmethod
    def of_scan(cls, observer: str, at_ns: float) -> Evidence:
        """Return the evidence of an observer's scan."""
        return cls(at_ns, f"the scan of {observer}")

    @classmethod
    def missing(cls, why: str) -> Evidence:
        """Return the lack of evidence, which is older than any limit."""
        return cls(-math.inf, why)

    @property
    def is_missing(self) -> bool:
        """Whether there is no evidence at all."""
        return self.at_ns == -math.inf


class Survey(NamedTuple):
    """How well observers cover some ground."""

    oldest: Evidence | None
    """The scan of the oldest point that is covered; None if no point is."""
    gaps: int
    """The cells on which somebody could stand unseen."""


def survey(ground: Ground, observers: Iterable[Observing], open_cells: int | None = None) -> Survey:
    """Lay the observers' scans over some ground, the newest first, until no gap is left.

    Args:
        ground: The ground.
        observers: Those that detect the kind in question.
        open_cells: The cells of the ground's window that need watching; default: all.
    """
    window, oldest = ground.window, None
    unseen = window.everything if open_cells is None else open_cells
    gaps = window.without_slivers(unseen) & ground.cells
    for each in sorted(observers, key=attrgetter("scanned_ns"), reverse=True):
        if not gaps:
            break
        if each.report.covers and not each.is_blind:
            seen = _covered(each.report.covers, window)
            unseen &= ~seen
            if seen and (left := window.without_slivers(unseen) & gaps) != gaps:
                oldest, gaps = each, left
    return Survey(oldest and Evidence.of_scan(oldest.name, oldest.scanned_ns), gaps)


def may_see(observer: Observing, ground: Ground) -> bool:
    """Return whether an observer covers a part of some ground, or might since it states no coverage."""
    covers = observer.report.covers
    return not observer.is_blind and (
        covers is None or bool(_covered(covers, ground.window) & ground.cells)
    )


@lru_cache(maxsize=MASKS_MAX)
def _covered(coverage: Coverage, window: Window) -> int:
    if not window.touches(bounds_of(coverage.outline)):
        return 0
    cells = window.mask(coverage.outline)
    for spot in coverage.blind:
        if window.touches(bounds_of(spot)):
            cells &= ~window.mask(spot)
    return cells
