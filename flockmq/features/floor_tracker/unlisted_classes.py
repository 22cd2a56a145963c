"""Notices detections of a class that their observer's `kinds` does not list, such as `0` in place of `person`.

Such an object may be anything, so `ScanPlacer` treats it like a detection without a class or a position. The `kinds`
of a camera's `[[sensor]]` is a filter instead, which the camera has already applied. This module does no I/O.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.sensors.floor.scan_faults import ANY_KIND, UNREADABLE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.tables.floor import ObserverConfig
    from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting

NAMED_MAX: Final = 4
"""How many unlisted classes are kept. More would not fit into a problem's text."""


class UnlistedClasses:
    """The classes that one observer has reported without listing them."""

    def __init__(self, config: ObserverConfig) -> None:
        self._config, self._renames = config, config.renames
        self._listed: Sequence[str] = ()
        self._unlisted: list[str] = []
        """In the observer's own words, the most recent last."""
        self._scans = 0
        self.is_in_last_scan = False

    def note(self, sightings: Sequence[Sighting], scan: FloorScan) -> bool:
        """Return whether a scan, whose classes are not yet renamed, has an object of an unlisted class."""
        stated = self._config.kinds or (scan.kinds if scan.detections is None else ())
        if not stated or not (sightings or scan.detections or scan.unplaced):
            self.is_in_last_scan = False
            return False
        kinds = {str(sighting.kind) for sighting in sightings}.union(
            [detection.kind for detection in scan.detections or () if not detection.is_weak],
            scan.unplaced,
        )
        unlisted = self._unlisted_among(kinds.difference(stated), stated)
        self.is_in_last_scan = bool(unlisted)
        if unlisted:
            self._listed, self._scans = stated, self._scans + 1
            self._unlisted = [*dict.fromkeys([*self._unlisted, *unlisted])][-NAMED_MAX:]
        return self.is_in_last_scan

    def problems(self, observer: str) -> Iterator[ProblemFinding]:
        """Yield a problem with the lines that would list or rename the classes."""
        if not self._unlisted:
            return
        listed = [self._renamed(kind) for kind in self._listed]
        meant = "person" if "person" in listed else listed[0]
        renames = self._renames | {self._unlisted[0]: meant}
        pairs = ", ".join(f"{_key(old)} = {_toml(new)}" for old, new in renames.items())
        yield ProblemFinding(
            "unlisted_class", f"the observer {observer} reports a class that it does not list",
            f"it reports {', '.join(map(_toml, self._unlisted))}, and its view counts as unwatched while it does",
            f"in [floor.observers.{observer}], write rename = {{ {pairs} }} if that is what it means, or else "
            f"kinds = {_toml([*self._listed, *self._unlisted])}",
            about=observer, times=self._scans,
        )  # fmt: skip

    def _unlisted_among(self, kinds: set[str], stated: Sequence[str]) -> list[str]:
        if not kinds:
            return []
        # A detection without a class is a fault of its own.
        names = {kind_name(kind) for kind in kinds if kind.strip() not in {ANY_KIND, UNREADABLE}}
        listed = set(map(self._renamed, stated))
        return sorted(name for name in names if self._renamed(name) not in listed)

    def _renamed(self, kind: str) -> str:
        return self._renames.get(name := kind_name(str(kind)), name)


def _toml(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else _toml(name)
