"""`UnprovenClasses`: the remembered classes that an observer may be unable to detect. This module does no I/O.

An observer that lists no classes is taken to detect all. But beside a camera, it may be a LiDAR that finds no litter.
It would delete the camera's targets, and mark ground as searched. So where another observer of the device may detect a
class, this one counts for it only once it has detected an object of that class.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq.features.floor_tracker.scan_placer import PlacedScan


class UnprovenClasses:
    """Takes the classes that one observer has yet to detect out of its coverage of targets.

    Args:
        name: The observer's name.
        remembered: The classes in `remember`.
        observers: The classes that each observer of the device lists; empty for all.
    """

    def __init__(
        self, name: str, remembered: Collection[str], observers: Mapping[str, Collection[str]]
    ) -> None:
        others = [kinds for other, kinds in observers.items() if other != name]
        self._kinds = {
            kind for kind in remembered if any(not kinds or kind in kinds for kinds in others)
        }

    def applied_to(self, scan: PlacedScan) -> PlacedScan:
        """Note a scan's classes, and return it with the coverage that counts for targets."""
        if not self._kinds or scan.covers is None or scan.covers.kinds:
            return scan
        self._kinds -= {detection.kind for detection in scan.detections}
        if not self._kinds:
            return scan
        kinds = tuple(sorted(self._kinds.union(scan.covers.small_kinds)))
        return scan._replace(covers=replace(scan.covers, small_kinds=kinds, small_outline=None))
