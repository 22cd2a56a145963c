"""Judges a swarm's maps by what its agents have reported and received. It knows no system, and does no I/O.

Each report is a new obstacle. A rover's map holds what its agent has reported or received since that agent started.

| figure | meaning |
|---|---|
| `reports` | how many were made from the start of the fault on |
| `lost` | the reports that one living rover has in the end, and another never gets |
| `late` | the reports made during the fault that a rover on the reporter's side of it still lacks after `LATE_S` |
| `forgotten` | the reports that no living rover has in the end, since they have ended with the rover that made them |
| `same_map_s` | the time until all have the same map; None if a report is lost |

That time is the longest that a report takes to reach all living rovers. While a fault separates some of them, it does
not run.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

__all__ = ["LATE_S", "Fault", "Log", "judge"]

LATE_S: Final = 5.0
"""Far above any system's delay on a working path, and far below the length of a fault."""


class Log(NamedTuple):
    """One life of an agent. Times are by obstacle, and obstacles have names that are unique in the swarm."""

    rover: int
    sent_s: dict[str, float]
    arrived_s: dict[str, float]

    def known_s(self, obstacle: str) -> float:
        """Return since when an obstacle is on this agent's map; infinite if it is not."""
        return self.sent_s.get(obstacle, self.arrived_s.get(obstacle, math.inf))


class Fault(NamedTuple):
    """When a fault has lasted, and which machines it has separated from the others."""

    began_s: float
    ended_s: float
    separated: frozenset[int]


def judge(living: Sequence[Log], killed: Sequence[Log], fault: Fault) -> Mapping[str, float | None]:
    """Return the figures, from the logs of the agents that still run, and of those that were killed."""
    sides = {log.rover in fault.separated for log in living}
    whole_s = fault.ended_s if len(sides) > 1 else fault.began_s
    counts = dict.fromkeys(("reports", "lost", "late", "forgotten"), 0)
    longest_s = 0.0
    for reporter in (*living, *killed):
        side = reporter.rover in fault.separated
        beside = [
            log
            for log in living
            if log.rover != reporter.rover and (log.rover in fault.separated) == side
        ]
        for obstacle, sent_s in reporter.sent_s.items():
            counts["reports"] += sent_s >= fault.began_s
            if fault.began_s <= sent_s < fault.ended_s:
                counts["late"] += any(log.known_s(obstacle) > sent_s + LATE_S for log in beside)
            known_s = [log.known_s(obstacle) for log in living]
            if min(known_s) == math.inf:
                counts["forgotten"] += 1
            else:
                counts["lost"] += max(known_s) == math.inf
                longest_s = max(longest_s, max(known_s) - max(sent_s, whole_s))
    return {**counts, "same_map_s": None if counts["lost"] else longest_s}
