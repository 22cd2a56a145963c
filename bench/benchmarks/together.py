"""`together`: measures the offloading of inference between devices. All devices are processes on loopback.

All devices share this machine's CPUs, so a slower device is simulated by sleeping while it holds its worker. Answers
that are missing or come from the wrong device fail the run.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.together import measures

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["run"]

LINK_DELAY_MS: Final = 20.0


@dataclass(frozen=True, slots=True)
class RequestCounts:
    """How many requests each part sends."""

    round_trip: int = 2_000
    stages: int = 300
    killed: int = 200
    balance: int = 10
    """Duration in seconds, not a number of requests."""
    votes: int = 1_000
    student: int = 7
    """Seconds of traffic between two forecasts."""
    guests: int = 600
    programs: int = 1_000


QUICK: Final = RequestCounts(10, 5, 30, 1, 10, 200, 10, 10)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run all parts, or those in `only`: the names in `RequestCounts`, and `far`."""
    counts = QUICK if quick else RequestCounts()
    result = BenchResult("together")
    parts: dict[str, Callable[..., Awaitable[Any]]] = {
        name: partial(getattr(measures, name), count=getattr(counts, name))
        for name in RequestCounts.__slots__
    }
    parts["far"] = partial(measures.stages, count=counts.stages, delay_ms=LINK_DELAY_MS)
    for name, measure in in_parts(parts.items()):
        if not only or name in only:
            async with Processes(timed=not quick) as processes:
                await measure(processes, result)
    return result
