"""Collects the faults of a scan. A fault ends the scan's coverage, but never removes a detection.

A robot may drive only where a scan shows that the ground is free, so bad input must never make ground look free.
Each fault therefore has one or both of two effects:

- The scan covers no ground, but all its detections still count.
- A detection without a usable position is *unplaced*. The report names the ground on which it may be, and that ground
  counts as unwatched even if other observers cover it. The same holds for a class that the observer does not list.

`ScanPlacer` applies both to the scans of every kind of observer. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar, TypeVarTuple

from flockmq_agent.contract.payloads.floor import KINDS_MAX, Unplaced
from flockmq_agent.contract.position_keys import PlacementError

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.interfaces.sensor import FloorScan

ANY_KIND: Final = ""
"""Stands for the kind of a detection if that is unknown."""
UNREADABLE: Final = "?"
"""Stands for the detections that an unreadable message may have had. It counts as any kind, but only on ground that its
observer has stated: anybody's stray message would otherwise stop the whole fleet."""
UNPLACED_NS: Final = 1_000_000_000
"""How long an unplaced detection counts, which is as long as a track that its detector misses."""
_Arguments = TypeVarTuple("_Arguments")
_Value = TypeVar("_Value")


class ScanFaults:
    """Collects what is wrong with one scan.

    Args:
        reject: Called with the kind of each value that is refused, and the reason.
    """

    def __init__(self, reject: Callable[[str, str], None]) -> None:
        self._reject = reject
        self._is_whole = True
        self._unplaced: list[str] = []

    def end_coverage(self, reason: object, what: str = "coverage") -> None:
        """Report a fault, after which the scan covers no ground."""
        self._is_whole = False
        self._reject(what, str(reason))

    def optional(
        self, read: Callable[[*_Arguments], _Value], *arguments: *_Arguments
    ) -> _Value | None:
        """Read a value that detections do not need. If it is invalid, end the coverage and return None."""
        try:
            return read(*arguments)
        except PlacementError as error:
            self.end_coverage(error)
            return None

    def unplace(self, kind: object, reason: object = None) -> None:
        """Record a detection without a usable position. Omit `reason` if `end_coverage` has already reported it."""
        self._unplaced.append(kind if isinstance(kind, str) and kind.strip() else ANY_KIND)
        if reason is not None:
            self._reject("sighting", str(reason))

    def added_to(self, scan: FloorScan) -> FloorScan:
        """Return a scan with these faults added: it is marked as incomplete, and lists the unplaced detections."""
        if self._is_whole and not (self._unplaced or scan.unplaced):
            return scan
        return scan._replace(is_whole=False, unplaced=(*scan.unplaced, *self._unplaced))


class RecentUnplaced:
    """Keeps an observer's unplaced detections for a moment, so that a scan that misses them frees no ground."""

    def __init__(self) -> None:
        self._newest = Unplaced()
        self._until_ns: dict[str, int] = {}
        """By kind."""

    def update(self, unplaced: Unplaced | None, now_ns: int) -> Unplaced | None:
        """Add the unplaced detections of a scan, and return all that have not expired."""
        if unplaced is not None:
            self._newest = unplaced
            self._until_ns |= dict.fromkeys(unplaced.kinds or [ANY_KIND], now_ns + UNPLACED_NS)
        kinds = self._until_ns = {kind: ns for kind, ns in self._until_ns.items() if ns > now_ns}
        if not kinds:
            return None
        is_any = ANY_KIND in kinds or len(kinds) > KINDS_MAX
        return Unplaced(self._newest.ground, () if is_any else tuple(sorted(kinds)))
