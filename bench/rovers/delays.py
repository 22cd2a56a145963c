"""Times a swarm's obstacles: on a clean network, under loss, in fades, and while one link is silent."""

from __future__ import annotations

import asyncio
import math
from bisect import bisect_left
from itertools import accumulate
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.figures import percentile
from bench.rovers.workload import MOVING, name_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from contextlib import AbstractContextManager

__all__ = ["LOSS_PERCENT", "Log", "Sighting", "delays_ms", "figures_of", "go_through"]

LOSS_PERCENT: Final = 10
"""The loss on the whole path from one rover to another, with or without a broker on it."""
LOSS_WINDOWS: Final = 2
"""The time under loss, and that in fades, in windows, since their 99th percentiles need more reports."""
SILENT_S: Final = 2.5
"""Long enough for a link to time out."""
SETTLE_S: Final = 3.0
"""The pause after a fault, in which its reports arrive and links return."""
PAUSE_S: Final = 0.5


class Sighting(NamedTuple):
    """A report of an obstacle, when it is sent or when it arrives."""

    at_s: float
    rover: str
    obstacle: str
    y_m: float


class Log(NamedTuple):
    """The timed reports of one agent."""

    sent: list[Sighting]
    arrived: list[Sighting]


async def go_through(
    conditions: Mapping[str, AbstractContextManager[None]],
    seconds: float,
    now_s: Callable[[], float],
) -> dict[str, tuple[float, float]]:
    """Spend some time in each of the conditions `clean`, `loss`, `fades` and `silent`, and return these times."""
    lossy_s, windows = LOSS_WINDOWS * seconds, {}
    lengths_s = {"clean": seconds, "loss": lossy_s, "fades": lossy_s, "silent": SILENT_S}
    await asyncio.sleep(PAUSE_S)
    for name, condition in conditions.items():
        with condition:
            began_s = now_s()
            await asyncio.sleep(lengths_s[name])
            windows[name] = began_s, now_s()
        await asyncio.sleep(PAUSE_S if name == "clean" else SETTLE_S)
    return windows


def figures_of(logs: Sequence[Log], windows: Mapping[str, tuple[float, float]]) -> dict[str, float]:
    """Return the delays in each window, and how many obstacles are `missing` at a rover."""
    figures: dict[str, float] = {"missing": 0}
    for name, (began_s, ended_s) in windows.items():
        sent = [each for log in logs for each in log.sent if began_s <= each.at_s < ended_s]
        moved: list[float] = []
        new: list[float] = []
        for rover, log in enumerate(logs):
            of_others = [each for each in sent if each.rover != name_of(rover)]
            for report, delay_ms in zip(of_others, delays_ms(of_others, log.arrived), strict=True):
                if delay_ms == math.inf:
                    figures["missing"] += 1
                else:
                    (moved if report.obstacle == MOVING else new).append(delay_ms)
        if name == "silent":
            figures["silent_gap_ms"] = percentile(moved + new, 100)
        else:
            figures[f"{name}_moved_p50_ms"] = percentile(moved, 50)
            figures[f"{name}_moved_p99_ms"] = percentile(moved, 99)
            figures[f"{name}_new_p99_ms"] = percentile(new, 99)
    return figures


def delays_ms(sent: Sequence[Sighting], arrived: Sequence[Sighting]) -> list[float]:
    """Return how long one reader has waited for each report, or for a later one; infinite if none has come."""
    by_obstacle: dict[tuple[str, str], list[Sighting]] = {}
    for each in arrived:
        by_obstacle.setdefault((each.rover, each.obstacle), []).append(each)
    delays = []
    for report in sent:
        seen = by_obstacle.get((report.rover, report.obstacle), [])
        first = bisect_left(list(accumulate((each.y_m for each in seen), max)), report.y_m)
        delays.append(1e3 * (seen[first].at_s - report.at_s) if first < len(seen) else math.inf)
    return delays
