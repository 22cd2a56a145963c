"""Applies the safer interpretation of the keys in a message that releases interpret differently.

Release 0.6.0 gave a meaning to keys such as `age_s`, which other releases left to the sending program
(`earlier_keys.py`). A device cannot know which the sender means, until the user *settles* the key with `ambiguous_keys`
in `[floor]`. While a key is unsettled, commands assume the worse case:

- If the key names another frame, the detection counts at both positions.
- If it gives an age, the scan has the greater age.
- If it marks the position as unusable, which is called a *flaw*, the scan covers no ground.

The report also carries the age and the coverage without that key, so that a device without commands still counts the
objects in its zones. This module does no I/O.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import OWN_FRAME, Ambiguity
from flockmq_agent.world.floor.geometry import from_pose, to_pose
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Pose, TrackReport
    from flockmq_agent.core.interfaces.sensor import AmbiguousKey, Sighting


class SaferInterpretation(NamedTuple):
    """The ambiguous keys that affect one scan."""

    read: tuple[AmbiguousKey, ...] = ()
    """The settled keys that change the scan. They apply on all devices."""
    unsettled: tuple[AmbiguousKey, ...] = ()
    """The keys that `ambiguous_keys` does not mention. They apply only to commands."""

    @classmethod
    def of(
        cls, keys: Iterable[AmbiguousKey], choices: Mapping[str, str], frames: Container[str]
    ) -> SaferInterpretation:
        """Classify keys by a device's `ambiguous_keys`. A key that names a frame outside `frames` is a flaw."""
        checked = [
            key._replace(frame="", is_flaw=True)
            if key.frame and not (key.sighting and key.frame in frames)
            else key
            for key in keys
            if key.frame in frames or not key.is_applied
        ]
        return cls(
            tuple([key for key in checked if choices.get(key.key) == _enabling_choice(key)]),
            tuple([key for key in checked if key.key not in choices]),
        )

    def sightings(self, documented: Sequence[Sighting], pose: Pose | None) -> Sequence[Sighting]:
        """Return the sightings in the frames that settled keys name, plus a copy for each unsettled frame.

        A sighting that is already in its key's frame gets a second position instead, computed from `pose`.
        """
        unapplied = {
            _identity(key.sighting): key for key in self.read if key.sighting and key.frame
        }
        applied = {
            _identity(key.sighting) for key in self.unsettled if key.sighting and key.is_applied
        }
        moved = []
        for sighting in documented:
            key = unapplied.pop(_identity(sighting), None) if unapplied else None
            if key:
                moved.append(sighting._replace(frame=key.frame))
            elif pose and applied and _identity(sighting) in applied:
                moved.append(_with_place_in_other_frame(sighting, pose))
            else:
                moved.append(sighting)
        # A mapping may have converted a sighting since. It then counts at both places, too.
        others = (
            key.sighting._replace(id="", frame=key.frame)
            for key in (*self.unsettled, *unapplied.values())
            if key.sighting and key.frame and not key.is_applied
        )
        return [*moved, *dict.fromkeys(others)]

    def report(self, documented: TrackReport, safer_covers: Coverage | None) -> TrackReport:
        """Return a report with the age and the coverage that are safer; see `PlacedScan.safer_covers`."""
        own = _with(self.read, documented)
        if not self.unsettled:
            return own
        safer = _with(self.unsettled, own)
        if safer.covers:
            safer = replace(safer, covers=safer_covers, is_partial=safer_covers is None)
        worst = max(self.unsettled, key=lambda key: (key.is_flaw, key.frame, key.age_ms))
        covers = None if safer.covers == own.covers else own.covers
        return replace(safer, ambiguity=Ambiguity(worst.key, own.delay_ms, covers, own.is_partial))


def remedy_for(key: str) -> str:
    """Return how to settle a key, without a change to the program that sends it."""
    name = key if key.isascii() and key.isidentifier() else json.dumps(key, ensure_ascii=False)
    return (
        f'write ambiguous_keys = {{ {name} = "ignore" }} in [floor] if that key is the program\'s own, '
        'or "read" if it is about the position'
    )


def _enabling_choice(key: AmbiguousKey) -> str:
    """Return the value in `ambiguous_keys` with which a key changes the scan as it was parsed."""
    return "ignore" if key.is_applied else "read"


def _identity(sighting: Sighting) -> tuple[object, ...]:
    """Return what tells the sightings of a scan apart. Their ids change on the way from the sensor."""
    return sighting.kind, sighting.frame, sighting.x_m, sighting.y_m


def _with_place_in_other_frame(sighting: Sighting, pose: Pose) -> Sighting:
    """Return a sighting with a second place: its coordinates taken in the other frame, the map's or the observer's."""
    convert = to_pose if sighting.frame == OWN_FRAME else from_pose
    return sighting._replace(other_m=convert(pose, sighting.x_m or 0, sighting.y_m or 0))


def _with(keys: Sequence[AmbiguousKey], report: TrackReport) -> TrackReport:
    if any(key.is_flaw for key in keys):
        return replace(report, covers=None, is_partial=True)
    if age_ms := max((key.age_ms for key in keys), default=0):
        return replace(report, delay_ms=min(round(report.delay_ms + age_ms, 1), TTL_MS_MAX))
    return report
