"""Tests the checkers of replication: a sweep of fresh seeds must find each planted bug.

The lives are those of an ordinary sweep, with the steps that their seeds draw. A seed finds a bug only if the run has a
violation with the bug and none without it. An exception is no find, since it may come from the planting itself.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sim.devices import simulation as devices
from sim.devices.simulator import DEVICES
from sim.lives import simulation as lives
from sim.lives.plants import PLANTS
from sim.lives.simulator import LIVES

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sim.checkers.checker import Violation
    from sim.runs.simulator import Simulator

__all__ = ["BUGS", "SEEDS", "BugFinder", "Find"]

SEEDS: Final = 50
"""How many seeds must suffice."""
_OF_DEVICES: Final = {"deaf-migration": "swarm", "deaf-work-queue": "none"}
"""The bugs that need roaming clients or a work queue, which only the simulation of whole devices has, with the faults
of their runs. Any fault excuses the repeats of a work queue, so only a run without faults shows a broken one."""
BUGS: Final = *PLANTS, *_OF_DEVICES


class Find(NamedTuple):
    """A seed that has found a bug."""

    seed: int
    violation: Violation


class BugFinder:
    """Searches the same seeds for one bug after the other."""

    def __init__(self, seeds: Sequence[int]) -> None:
        self._seeds = seeds
        self._is_clean: dict[object, bool] = {}
        """By the options of a run without a bug: whether it has no violation."""
        self.rejected: list[str] = []
        """Why runs that failed were not counted as finds."""

    def find(self, bug: str) -> Find | None:
        """Return the first find of one of BUGS."""
        if bug in _OF_DEVICES:
            sites = (devices.Options(seed, faults=_OF_DEVICES[bug]) for seed in self._seeds)
            return self._search(DEVICES, bug, sites)
        # To save time, the lives that have the steps which are known to show the bug come first.
        wanted = set(PLANTS[bug].faults.split(","))
        runs = [lives.Options(seed) for seed in self._seeds]
        runs.sort(key=lambda run: len(wanted - _kinds_of_steps(run)))
        return self._search(LIVES, bug, runs)

    def _search(self, simulator: Simulator[Any], bug: str, runs: Iterable[Any]) -> Find | None:
        for run in runs:
            violations = simulator.simulate(replace(run, plant=bug)).violations
            if not violations:
                continue
            if crash := next(
                (each for each in violations if each.guarantee == "no-exception"), None
            ):
                self.rejected.append(f"seed {run.seed} crashes with {bug}: {crash.text}")
                continue
            if run not in self._is_clean:
                self._is_clean[run] = not simulator.simulate(run).violations
            if self._is_clean[run]:
                return Find(run.seed, violations[0])
            self.rejected.append(f"seed {run.seed} also fails without {bug}")
        return None


def _kinds_of_steps(run: lives.Options) -> set[str]:
    return {each.partition(".")[0] for each in lives.steps_of(run)}
