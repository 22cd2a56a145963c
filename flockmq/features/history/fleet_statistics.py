"""Fleet-wide latency percentiles and link states, for the live page and `flockmq status --watch`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable

Pair: TypeAlias = tuple[str, str]
"""Two linked devices, in alphabetical order."""


class LatencySample(NamedTuple):
    """The latencies of one second, in milliseconds. A field is None if nothing was measured."""

    at_ms: int
    decision_p50: float | None
    """Median time from a reading to the model's result, over all devices."""
    decision_p99: float | None
    rtt_p50: float | None
    """Median round-trip time to this device's neighbours."""
    rtt_max: float | None


def second_of(
    at_ms: int, decisions_ms: Iterable[float], rtts_ms: Iterable[float | None]
) -> LatencySample:
    """Return the latency percentiles of one second.

    Args:
        at_ms: Monotonic time.
        decisions_ms: Latencies of the decisions in this second.
        rtts_ms: Round-trip times to the device's neighbours; None where unknown.
    """
    decisions = sorted(decisions_ms)
    rtts = sorted(rtt_ms for rtt_ms in rtts_ms if rtt_ms is not None)
    return LatencySample(
        at_ms,
        _quantile(decisions, 0.5),
        _quantile(decisions, 0.99),
        _quantile(rtts, 0.5),
        _quantile(rtts, 1.0),
    )


def _quantile(values: list[float], fraction: float) -> float | None:
    """Return a quantile of sorted values; None if there are no values."""
    return round(values[int(fraction * (len(values) - 1) + 0.5)], 2) if values else None


def pair_of(device: str, neighbour: str) -> Pair:
    """Return two devices in alphabetical order."""
    return (device, neighbour) if device < neighbour else (neighbour, device)


def pairs_up(ends: Iterable[tuple[str, str, bool]]) -> dict[Pair, bool]:
    """Return whether each link is up. If both ends are known, both must report it as up.

    Args:
        ends: For each end of a link: the device, its neighbour, and whether the device reports the link as up.
    """
    pairs: dict[Pair, bool] = {}
    for device, neighbour, is_up in ends:
        pair = pair_of(device, neighbour)
        pairs[pair] = is_up and pairs.get(pair, True)
    return pairs
