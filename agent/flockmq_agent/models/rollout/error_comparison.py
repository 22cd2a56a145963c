"""Compares the forecast errors of a new version with those of the previous version.

Both versions get the same inputs, so traffic, weather or a broken sensor affect them alike. Errors are averaged over
blocks, because the errors of neighbouring seconds are correlated. The new version is worse if its error exceeds the
previous one by more than the manifest's factor, and the difference is statistically significant.
"""

from __future__ import annotations

import math
from typing import Final

BLOCK_S: Final = 60.0
"""Minimum time over which forecast errors are averaged into one block: about one cycle of traffic lights."""
BLOCK_HORIZONS: Final = 2
"""Minimum length of a block in forecast horizons. Forecasts within one horizon of each other have correlated errors."""
BLOCKS_MIN: Final = 7
"""Minimum number of blocks; fewer do not show the variance of the difference. On the shipped traffic trace, 99 % of
switches to a version with 46 % more error are recognised within ten minutes, and 0.4 % of those to a version with 2 %
more (`bench results`)."""
BLOCKS_MAX: Final = 30
"""Maximum number of blocks. After that both versions count as equally good, and only one continues to run."""
DEVIATIONS: Final = 2.5
"""Significance threshold: the increase of the mean error must exceed this many standard errors."""


class ErrorComparison:
    """Collects the errors of two versions while the new one is in use.

    Args:
        factor_max: Maximum ratio of the new error to the previous version's error; 0 allows any.
    """

    def __init__(self, factor_max: float) -> None:
        self._factor_max = factor_max
        self._blocks: list[tuple[float, float]] = []
        """The mean errors of each finished block, as (new, previous)."""
        self._block: list[tuple[float, float]] = []
        """Errors in the current block."""
        self._begun_s = 0.0
        self.worse = ""
        """Describes how much worse the new version is; empty unless it was found to be worse."""

    @property
    def is_open(self) -> bool:
        """Return whether more errors can change the result."""
        return self._factor_max > 0 and not self.worse and len(self._blocks) < BLOCKS_MAX

    def add(self, at_s: float, horizon_s: float, new: float, previous: float) -> None:
        """Add the errors of both versions' forecasts for second `at_s`, made `horizon_s` before."""
        if not self.is_open:
            return
        block_s = max(BLOCK_S, BLOCK_HORIZONS * horizon_s)
        if self._block and not 0 <= at_s - self._begun_s < block_s:
            self._blocks.append((_mean(self._block, 0), _mean(self._block, 1)))
            self._block.clear()
            self._compare()
        if not self._block:
            self._begun_s = at_s
        self._block.append((new, previous))

    def _compare(self) -> None:
        if len(self._blocks) < BLOCKS_MIN:
            return
        from statistics import fmean, stdev  # noqa: PLC0415 - only new versions need it

        new, previous = _mean(self._blocks, 0), _mean(self._blocks, 1)
        rises = [after - before for after, before in self._blocks]
        by_chance = DEVIATIONS * stdev(rises) / math.sqrt(len(rises))
        if fmean(rises) > by_chance and new > self._factor_max * previous:
            self.worse = (
                f"its mean error is {new:.3g}, up from {previous:.3g} with the previous version"
            )


def _mean(errors: list[tuple[float, float]], at: int) -> float:
    return math.fsum(pair[at] for pair in errors) / len(errors)
