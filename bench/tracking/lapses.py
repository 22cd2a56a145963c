"""Scores a view of the floor as a decision needs it: does it have what an observer keeps detecting?

Unlike MOTA, this counts missed and false objects apart, and does not blame a view for what no observer detects.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.tracking.scores import by_time

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from bench.tracking.floor_recording import Recording, Row
    from flockmq_agent.contract.payloads.floor import Point

    Scans = Sequence[tuple[float, Sequence[Point]]]
    """The time and the detected places of each scan of one observer, in order."""
    View = Mapping[float, Sequence[Sequence[Point]]]
    """By step: the places of each object."""

__all__ = ["Lapses", "count_lapses", "kept_detecting"]

NEAR_M: Final = 1.0
"""A view has a true position if it has a place this near."""
HITS, SCANS = 2, 3
"""An observer keeps detecting what it has detected in this many of its last scans."""


class Lapses(NamedTuple):
    """The errors of a view, summed over all steps."""

    missed: int
    """True positions that an observer keeps detecting, with no place near them."""
    false: int
    """Objects with a place in the scored area that is near no true position."""


def kept_detecting(recording: Recording, observers: Iterable[Scans], gate_m: float) -> list[Row]:
    """Return the rows of the truth that one observer has detected, within `gate_m`, in `HITS` of its last `SCANS`."""
    truth, steps_s, kept = by_time(recording.truth), recording.steps_s, set()
    for scans in observers:
        times_s, detected = [at_s for at_s, _ in scans], []
        for at_s, places in scans:
            after = bisect_right(steps_s, at_s)
            _, step_s = min(
                (abs(each - at_s), each) for each in steps_s[max(after - 1, 0) : after + 1]
            )
            detected.append(
                {name for name, true in truth[step_s].items() if _is_near(true, places, gate_m)}
            )
        for row in recording.truth:
            end = bisect_right(times_s, row[0])
            if sum(row[1] in each for each in detected[max(end - SCANS, 0) : end]) >= HITS:
                kept.add(row)
    return sorted(kept)


def count_lapses(recording: Recording, detected: Iterable[Row], view: View) -> Lapses:
    """Return the errors of a view, given the result of `kept_detecting`."""
    truth = by_time(recording.truth)
    missed = sum(
        not any(_is_near(true, places, NEAR_M) for places in view.get(at_s, ()))
        for at_s, _, true in detected
    )
    false = sum(
        any(
            recording.is_scored(each) and not _is_near(each, truth[at_s].values(), NEAR_M)
            for each in places
        )
        for at_s, objects in view.items()
        for places in objects
    )
    return Lapses(missed, false)


def _is_near(place: Point, others: Iterable[Point], limit_m: float) -> bool:
    return any(math.dist(place, each) <= limit_m for each in others)
