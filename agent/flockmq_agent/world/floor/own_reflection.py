"""Tells whether other devices detect this robot under a class that is not its own. This module does no I/O.

A LiDAR reports a teammate as an `obstacle`, which the teammate would then try to avoid wherever it drives. A real
object may be just as near, so a position alone proves nothing. But this robot's own sensor would detect that one too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.world.floor.cautious import detected_place
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Track
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.view import Floor


def is_own_reflection(cautious: CautiousObject, floor: Floor, device: str) -> bool:
    """Return whether an object is only other devices' view of this robot. A person or a target never is."""
    kind = cautious.object.kind
    if cautious.is_lost or kind == "person" or kind in floor.targets.kinds:
        return False
    return bool(cautious.observed_tracks) and all(
        observed.device != device
        and observed.sensor != POSE_REPORT
        and not observed.obstacle
        and floor.robots.may_show(device, observed)
        and _would_detect(observed.track, floor, device)
        for observed in cautious.observed_tracks
    )


def _would_detect(track: Track, floor: Floor, device: str) -> bool:
    """Return whether a sensor of this device covers a track's place, and lists its class or is tracking that class."""
    place = detected_place(track)
    return any(
        covers_point(observer.report.covers, *place)
        and track.kind in (observer.kinds or [each.kind for each in observer.report.tracks])
        for observer in floor.observers_near(Circle(place, 0))
        if observer.device == device and observer.report.covers and not observer.is_blind
    )
