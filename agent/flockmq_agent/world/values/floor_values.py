"""The values at `floor/FRAME/FIELD`: what is in a zone, and which object is nearest to this device.

    zones.press.count               the number of objects in a zone; no value while the zone is not watched
    zones.press.at_least            the number that is known, watched or not
    zones.press.watched             whether living observers cover all of the zone
    zones.press.person              the count of one kind; also `zones.press.person.at_least` and `.watched`
    nearest.person.distance_m       also `bearing_rad` and `present`; `nearest.distance_m` is of any kind

All values come from the cautious view (`floor/cautious.py`). This module does no I/O and reads no clock.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.text.names import as_id
from flockmq_agent.world.floor.ground import EVERYWHERE, REACH_M, Ground, Need, Sector, zone_ground
from flockmq_agent.world.floor.nearby import Nearby, NearbySearch
from flockmq_agent.world.floor.own_pose import POSE_LIFETIME_NS, OwnPose
from flockmq_agent.world.floor.state import kind_name
from flockmq_agent.world.floor.view import Floor
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.world.floor.cautious import CautiousObject

__all__ = ["FAR_M", "FIELD_FORMS", "NO_POSE", "FloorField", "FloorMoment", "read_field"]

FAR_M: Final = 100.0
"""The distance of the nearest object when none is known, or none is nearer. A model needs a finite number."""
FIELD_FORMS: Final = (
    "zones.ZONE.KIND, zones.ZONE.count, zones.ZONE.at_least, zones.ZONE.watched, or nearest.KIND. with "
    "distance_m, bearing_rad or present"
)
NO_POSE: Final = (
    "this device has no current pose on the floor; set pose in [floor], and publish a robot's pose at least once a "
    "second"
)
_OF_ZONES: Final = ("count", "at_least", "watched")
_OF_NEAREST: Final = ("distance_m", "bearing_rad", "present")


class FloorField(NamedTuple):
    """The field of a floor path, parsed."""

    zone: str
    """Empty if the field is about the nearest object."""
    kind: str
    """Empty for objects of all kinds."""
    measure: str

    def need(self, frame: str, sector: Sector = EVERYWHERE) -> Need:
        """Return the knowledge that the field needs."""
        return Need(frame, self.zone or sector, frozenset(filter(None, [self.kind])))


def read_field(field: str) -> FloorField | None:
    """Parse the field of a floor path; None if it has none of the `FIELD_FORMS`."""
    match field.split("."):
        case ["zones", zone, measure] if is_id(zone) and measure in _OF_ZONES:
            return FloorField(zone, "", measure)
        case ["zones", zone, kind] if is_id(zone):
            return FloorField(zone, kind_name(kind), "count")
        case ["zones", zone, kind, measure] if is_id(zone) and measure in _OF_ZONES:
            return FloorField(zone, kind_name(kind), measure)
        case ["nearest", measure] if measure in _OF_NEAREST:
            return FloorField("", "", measure)
        case ["nearest", kind, measure] if measure in _OF_NEAREST:
            return FloorField("", kind_name(kind), measure)
    return None


class FloorMoment:
    """One floor as a device sees it at one moment.

    Args:
        floors: The floors by frame.
        frame: The frame as a path spells it; empty for the frame in which the device has its pose.
        device: The device's id.
        now_ns: The moment.
        own: The robot's newest pose, which may be newer than the one that it has reported.
        counts_itself: Whether the device's own body counts in zones, as it does for all other devices.

    Attributes:
        pose: The device's x, y and heading; None if it has no current pose on this floor.
        pose_age_ns: The age of a robot's pose; 0 for a fixed device.
    """

    def __init__(
        self,
        floors: Mapping[str, Floor],
        frame: str,
        device: str,
        now_ns: int,
        own: OwnPose | None = None,
        *,
        counts_itself: bool = True,
    ) -> None:
        self.floor = floor = _floor_of(floors, frame, device)
        self.now_ns = now_ns
        self._counts_itself = counts_itself
        own = own or floor.own_pose
        self._pose_problem = own.problem if own else ""
        self.pose: Pose | None
        if own is not None and own.frame == floor.frame:
            self.pose, at_ns = own.at(now_ns) if now_ns <= own.expires_ns else None, own.at_ns
        else:
            at_ns = floor.reported_ns(device) or now_ns
            self.pose = floor.pose_of(device) if now_ns - at_ns <= POSE_LIFETIME_NS else None
        self.pose_age_ns = max(now_ns - at_ns, 0)
        self._searches: dict[frozenset[str], NearbySearch] = {}

    def places(self, kinds: Collection[str], range_m: float) -> Iterator[Nearby]:
        """Yield every place within a range at which another object of these kinds, or of any, may be.

        The nearest comes first, and objects beyond the last one that is read are not fused. The device needs a pose.
        """
        assert self.pose is not None
        search = self._searches.get(key := frozenset(kinds))
        if search is None or search.range_m < range_m:
            search = NearbySearch(self.floor, self.pose, key, range_m, self.now_ns)
            self._searches[key] = search
        return search.within(range_m)

    def nearby(self, kinds: Collection[str] = (), sector: Sector = EVERYWHERE) -> Iterator[Nearby]:
        """Yield each object of these kinds, or of all, at its nearest place in a sector; the nearest first."""
        done: set[int] = set()  # the search keeps the objects, and so their `id`, alive
        for near in self.places(kinds, sector.range_m):
            if id(near.source) not in done and sector.faces(near.ahead_m, near.left_m):
                done.add(id(near.source))
                yield near

    def objects_on(self, where: Sector | str, kinds: Collection[str]) -> list[CautiousObject]:
        """Return the other objects of these kinds, or of all, in a sector or a zone."""
        if isinstance(where, Sector):
            return [near.source for near in self.nearby(kinds, where)]
        wanted = self.floor.without_body(
            self.floor.cautious_in(self.floor.layouts.circles[where], kinds)
        )
        return [each for each in wanted if each.may_be_in(self.floor.outlines[where])]

    def ground(self, where: Sector | str) -> Ground | None:
        """Return the ground of a sector or a zone; None without a pose, or without such a zone."""
        if isinstance(where, Sector):
            return self.pose and where.limited(REACH_M).ground(self.pose)
        return zone_ground(self.floor.outlines[where]) if where in self.floor.outlines else None

    def value(self, field: FloorField) -> float | None:
        """Return the value of a field; None if it has none, for the reason that `explain` gives."""
        floor = self.floor
        if field.zone:
            if field.zone not in floor.outlines:
                return None
            zone = floor.zone(field.zone, counts_body=self._counts_itself)
            if field.measure == "watched":
                return zone.is_watched(field.kind)
            return zone.count(field.kind) if field.measure == "count" else zone.at_least(field.kind)
        return self.nearest_value(field) if floor.is_observed else None

    def nearest_value(self, field: FloorField) -> float | None:
        """Return a field of the nearest known object, whether or not anybody observes; None without a pose."""
        if self.pose is None:
            return None
        found = next(self.nearby((field.kind,) if field.kind else ()), None)
        if field.measure == "present":
            return bool(found)
        if field.measure == "distance_m":
            return round(min(found.distance_m, FAR_M), 3) if found else FAR_M
        return round(math.atan2(found.left_m, found.ahead_m), 3) if found else 0.0

    def explain(self, field: FloorField) -> str:
        """Return why a field has no value, and the remedy."""
        frame = self.floor.frame
        if not field.zone:
            if self.pose is None:
                return self._pose_problem or NO_POSE
            return f"no observer reports on the floor {frame}; start one, or correct its frame in [floor]"
        if field.zone not in self.floor.outlines:
            known = ", ".join(self.floor.outlines) or "none"
            return f"the floor {frame} has no zone {field.zone}; its zones are: {known}"
        if devices := self.floor.disputed_zones.get(field.zone):
            return f"{' and '.join(devices)} define the zone {field.zone} differently; keep one definition"
        kind = f" for the kind {field.kind}" if field.kind else ""
        return f"the zone {field.zone} is not watched{kind}, so it has no count; look at the map"


def _floor_of(floors: Mapping[str, Floor], frame: str, device: str) -> Floor:
    if frame in floors:
        return floors[frame]
    for name, floor in floors.items():
        if as_id(name) == frame if frame else floor.pose_of(device):
            return floor
    return Floor(frame)
