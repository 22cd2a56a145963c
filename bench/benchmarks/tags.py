"""`tags`: measures what mutual TLS and integrity tags cost, on the row of three devices of `chain`.

Measures the same row four times: with plain links, with mutual TLS, and with TLS and tags made by the fleet's key
(`mac`) or by the origin's signature (`signed`). Short windows rotate over the rows, forwards and backwards. Each round
is compared with the row by TLS without tags in the same round; the figure is the median over the rounds, with its
quartiles. A machine that slows down during the run therefore does not count as the cost of a tag.

Why signatures cost more: for a bundle of 250 updates, `mac` takes 7 us to make and 6 us to check, a signature
23 and 52 us. A lone update finds cold caches: 72 and 52 us for `mac`, 158 and 178 us for a signature, of which 130 us
are arithmetic. One signature is made and two are checked on the way, since no device forwards or delivers what it has
not checked. That adds 0.34 ms over `mac`, and no other order of work avoids it.

To check whether an origin may publish a message takes 0.1 us, 3 us for a new topic and 2.5 us for a refused message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from bench.benchmarks.chain import QUICK, RATES, ChainPlan, measure
from bench.common.figures import median, percentile
from bench.common.result import BenchResult
from bench.systems.flockmq import PLAIN, Flockmq

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.benchmarks.chain import MeasuredSystem
    from bench.systems.row import System

__all__ = ["run"]

_WITHOUT_TAGS: Final = "flockmq, tls"
_PLAN: Final = ChainPlan(windows=15, throughput_s=0.5, latency_s=1.0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each kind of link, or those in `only`."""
    result = BenchResult("tags")
    rows: list[System] = [Flockmq(security) for security in (PLAIN, "tls", "mac", "signed")]
    chosen = [row for row in rows if not only or row.name in only]
    candidates = await measure(chosen, QUICK if quick else _PLAN, result)
    for name in ("mac", "signed"):
        _compare(result, name, candidates.get(f"flockmq, {name}"), candidates.get(_WITHOUT_TAGS))
    return result


def _compare(
    result: BenchResult, name: str, tagged: MeasuredSystem | None, without: MeasuredSystem | None
) -> None:
    """Add the cost of these tags, round by round."""
    if tagged is None or without is None:
        return

    def compare_rounds(
        figure: str, ours: list[float], theirs: list[float], cost: Callable[[float, float], float]
    ) -> None:
        rounds = [cost(mine, other) for mine, other in zip(ours, theirs, strict=False)]
        result.ratios[figure] = median(rounds)
        result.ratios[f"{figure}_q1"] = percentile(rounds, 25)
        result.ratios[f"{figure}_q3"] = percentile(rounds, 75)

    compare_rounds(f"updates_per_s_{name}_vs_tls", tagged.throughput, without.throughput, _ratio)
    # The first window warms up.
    compare_rounds(f"cpu_us_{name}_vs_tls", tagged.cpu_us[1:], without.cpu_us[1:], _ratio)
    for rate in RATES:
        compare_rounds(
            f"p50_ms_{rate}_{name}_more", tagged.p50_ms[rate], without.p50_ms[rate], _difference
        )


def _ratio(mine: float, other: float) -> float:
    return mine / other


def _difference(mine: float, other: float) -> float:
    return mine - other
