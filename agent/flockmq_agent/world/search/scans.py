"""`ScanCells`: decides which cells an observer's report has searched."""

from __future__ import annotations

from collections import deque
from functools import reduce
from operator import and_
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Coverage
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.search.grid import Cells, Grid

REPORTS: Final = 3
"""The number of reports in a row that must cover a cell. A glance finds nothing, since detectors miss objects.
Reports come at least five times a second, unless scans are rarer."""


def searching_coverage(observer: Observing, kinds: frozenset[str]) -> Coverage | None:
    """Return where a scan would have found an object of each of some kinds; None if nowhere."""
    unplaced = observer.report.unplaced
    may_hide = unplaced and not (kinds and unplaced.kinds and kinds.isdisjoint(unplaced.kinds))
    is_usable = not (observer.is_blind or may_hide) and all(map(observer.detects, kinds))
    covers = observer.report.covers
    return covers.of_targets(kinds) if covers and is_usable else None


class ScanCells:
    """The cells that one observer has covered lately."""

    def __init__(self, grid: Grid) -> None:
        self._grid = grid
        self._coverage: Coverage | None = None
        self._recent: deque[Cells] = deque([0] * REPORTS, maxlen=REPORTS)

    def searched_by(self, coverage: Coverage | None) -> Cells:
        """Take the coverage of the next report, and return the cells that now count as searched."""
        if coverage == self._coverage:
            self._recent.append(self._recent[-1])
        else:
            self._recent.append(self._grid.covered(coverage) if coverage else 0)
        self._coverage = coverage
        return reduce(and_, self._recent)
