"""Finds the reports of an own observer that every device needs at once, rather than with the next sample.

Those are the reports that reach new ground, have a new kind of object, change what is in a zone, or begin or end a
blindness. So a device hears in time of an observer that comes near or may see its nearest object, and takes no distant
zone for empty. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.fleet.interest.footprints import Box, footprint_of, kinds_of
from flockmq_agent.world.floor.geometry import contains

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Polygon, TrackReport
    from flockmq_agent.world.floor.observing import Observing

SAMPLE_MS: Final = 2_000
"""The longest time between two samples. It is below the lifetimes of reports and readings, and below the 3 s after
which a command's device counts as gone."""
TRANSIT_MS: Final = 500
"""How late a sample may arrive before the report that it replaces has expired."""


def sample_interval_ms(report: TrackReport) -> int:
    """Return the time between samples that keeps an observer alive on every device."""
    return max(min(SAMPLE_MS, report.ttl_ms - TRANSIT_MS), 0)


class UrgencyCheck:
    """Compares each report of one observer with its recent ones, one of which distant devices have as their sample.

    Args:
        slack_m: The margin that other devices add to the observer's footprint.
    """

    def __init__(self, slack_m: float) -> None:
        self._slack_m = slack_m
        self._essence: object = None
        self._reaches: deque[tuple[int, Box, frozenset[str]]] = deque()
        """Time, widened footprint and kinds of the reports of the last `SAMPLE_MS`."""

    def is_urgent(self, observer: Observing, zones: Iterable[tuple[Box, Polygon]]) -> bool:
        """Note a report, and return whether it must be a sample. `zones` has bounds and outline of each zone."""
        report, box, reaches = observer.report, footprint_of(observer), self._reaches
        inside = sorted(
            (bounds, track.kind, track.state)
            for bounds, outline in zones
            if box and not box.gap_m(bounds)
            for track in report.tracks
            if contains(outline, *track.position)
            or (track.detected_at and contains(outline, *track.detected_at))
        )
        before, self._essence = (
            self._essence,
            (report.frame, observer.is_blind, box is None, inside),
        )
        while reaches and observer.published_ns - reaches[0][0] > SAMPLE_MS * 1_000_000:
            reaches.popleft()
        kinds = kinds_of(observer)
        is_urgent = before != self._essence or not all(
            box and reach.holds(box) and kinds <= had for _, reach, had in reaches
        )
        if is_urgent:
            reaches.clear()
        if box is not None:
            reaches.append((observer.published_ns, box.widened(self._slack_m), kinds))
        return is_urgent
