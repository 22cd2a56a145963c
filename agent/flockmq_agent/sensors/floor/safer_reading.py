"""Where two releases read a message differently, the reading that is safer for a command holds. It does no I/O.

`former_keys.py` finds such keys. Until `ambiguous_keys` in `[floor]` settles one, a detection counts at both of its
places, a scan has the greater age, and a flaw ends its coverage. The report also carries the age and the coverage
without that key, so a device without commands goes on counting its zones.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Ambiguity
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import TrackReport
    from flockmq_agent.core.interfaces.sensor import AmbiguousKey, Sighting

__all__ = ["SaferReading", "remedy_for"]


class SaferReading(NamedTuple):
    """The ambiguous keys of one scan that count."""

    read: tuple[AmbiguousKey, ...] = ()
    """The ambiguous keys that have their meaning for all readers."""
    unsettled: tuple[AmbiguousKey, ...] = ()

    @classmethod
    def of(
        cls, keys: Iterable[AmbiguousKey], choices: Mapping[str, str], frames: Container[str]
    ) -> SaferReading:
        """Sort keys by the `ambiguous_keys` of a device. A frame other than the usable `frames` is a flaw."""
        checked = [
            each._replace(frame="", is_flaw=True)
            if each.frame and not (each.sighting and each.frame in frames)
            else each
            for each in keys
        ]
        return cls(
            tuple([each for each in checked if choices.get(each.key) == "read"]),
            tuple([each for each in checked if each.key not in choices]),
        )

    def sightings(self, documented: Sequence[Sighting]) -> Sequence[Sighting]:
        """Return the sightings in the frames that are read, and a second one for each that is unsettled."""
        if not (self.read or self.unsettled):
            return documented
        unapplied = {
            _identity(each.sighting): each for each in self.read if each.sighting and each.frame
        }
        moved = []
        for sighting in documented:
            key = unapplied.pop(_identity(sighting), None) if unapplied else None
            moved.append(sighting._replace(frame=key.frame) if key else sighting)
        # A mapping may have converted a sighting since. It then counts at both places, too.
        others = (
            each.sighting._replace(id="", frame=each.frame)
            for each in (*self.unsettled, *unapplied.values())
            if each.sighting and each.frame
        )
        return [*moved, *dict.fromkeys(others)]

    def report(self, documented: TrackReport) -> TrackReport:
        """Return a report with the age and the coverage that are safer."""
        own = _with(self.read, documented)
        if not self.unsettled:
            return own
        safer = _with(self.unsettled, own)
        worst = max(self.unsettled, key=lambda each: (each.is_flaw, each.frame, each.age_ms))
        covers = None if safer.covers else own.covers
        return replace(safer, ambiguity=Ambiguity(worst.key, own.delay_ms, covers, own.is_partial))


def remedy_for(key: str) -> str:
    """Return how to settle a key, without a change to the program that sends it."""
    name = key if key.isascii() and key.isidentifier() else json.dumps(key, ensure_ascii=False)
    return (
        f'write ambiguous_keys = {{ {name} = "ignore" }} in [floor] if that key is the program\'s own, '
        'or "read" if it is about the position'
    )


def _identity(sighting: Sighting) -> tuple[object, ...]:
    """Return what tells the sightings of a scan apart. Their ids change on the way from the sensor."""
    return sighting.kind, sighting.frame, sighting.x_m, sighting.y_m


def _with(keys: Sequence[AmbiguousKey], report: TrackReport) -> TrackReport:
    if any(each.is_flaw for each in keys):
        return replace(report, covers=None, is_partial=True)
    if age_ms := max((each.age_ms for each in keys), default=0):
        return replace(report, delay_ms=min(round(report.delay_ms + age_ms, 1), TTL_MS_MAX))
    return report
