"""Latencies and links of the whole fleet, as the live page and `flockmq status --watch` show them."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["Pair", "Second", "pair_of", "pairs_up", "second_of"]

Pair: TypeAlias = tuple[str, str]
"""Two linked devices, in alphabetical order."""


class Second(NamedTuple):
    """The latencies of one second, in milliseconds; None: nothing was measured."""

    at_ms: int
    decision_p50: float | None
    """From a reading to the model's answer, over all devices."""
    decision_p99: float | None
    rtt_p50: float | None
    """Round trip to this device's neighbours."""
    rtt_max: float | None


def second_of(at_ms: int, decisions_ms: Iterable[float], rtts_ms: Iterable[float | None]) -> Second:
    """Return the latencies of a second.

    Args:
        at_ms: Monotonic time.
        decisions_ms: Latencies of the decisions in this second.
        rtts_ms: Round trips to the device's neighbours; None: unknown.
    """
    decisions = sorted(decisions_ms)
    rtts = sorted(rtt_ms for rtt_ms in rtts_ms if rtt_ms is not None)
    return Second(
        at_ms, _share(decisions, 0.5), _share(decisions, 0.99), _share(rtts, 0.5), _share(rtts, 1.0)
    )


def _share(values: list[float], share: float) -> float | None:
    """Return the value below which a share of sorted values lies; None without any."""
    return round(values[int(share * (len(values) - 1) + 0.5)], 2) if values else None


def pair_of(device: str, neighbour: str) -> Pair:
    """Return two devices in alphabetical order."""
    return (device, neighbour) if device < neighbour else (neighbour, device)


def pairs_up(ends: Iterable[tuple[str, str, bool]]) -> dict[Pair, bool]:
    """Return whether each link is up: both of its ends must say so, if both are known.

    Args:
        ends: Device, neighbour, and whether the device says that the link is up.
    """
    found: dict[Pair, bool] = {}
    for device, neighbour, is_up in ends:
        pair = pair_of(device, neighbour)
        found[pair] = is_up and found.get(pair, True)
    return found
