"""Tells the ids that a source has ended from those that have merely fallen silent. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Track


class HeldIds:
    """Sets `Track.is_held` for one observer.

    A track has the mark until its id is said to be gone, so a reader that misses reports errs on the safe side.
    """

    def __init__(self) -> None:
        self._gone: set[str] | None = None
        """The ended ids that still have tracks; None for a sensor whose scans list everything in view."""

    def note(self, scan: PlacedScan, tracks: Iterable[OwnTrack]) -> None:
        """Note a scan, given the tracks before it."""
        if scan.gone is not None:
            gone = {*(self._gone or ()), *scan.gone} - {
                detection.id for detection in scan.detections
            }
            self._gone = gone and gone & {track.detection.id for track in tracks}

    def marked(self, reported: Track, track: OwnTrack) -> Track:
        """Return a track as it is published. One whose id has moved on to another track is not held."""
        if self._gone is None or track.has_lost_id or track.detection.id in self._gone:
            return reported
        return replace(reported, is_held=True)
