"""The names by which agents refer to objects, in results and claims. This module does no I/O.

A shared or own obstacle has the id that its agent gave it, and a robot has its device's name. Any other object has only
its id on the map.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.floor import is_object_id
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import body_id
from flockmq_agent.world.floor.state import stand_in_id

if TYPE_CHECKING:
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.view import Floor


def object_named(name: str, floor: Floor, device: str) -> str:
    """Return the object id that a name means on a device. An unknown name is that of a shared obstacle to come."""
    if name in floor.same_as:
        return floor.same_as[name]
    shared = stand_in_id(("", id_for(name)))
    if floor.has(own := stand_in_id((device, id_for(name)))):
        return own
    if floor.has(shared):
        return shared
    if floor.observer(name, POSE_REPORT) or any(
        lost.observed_tracks[0].device == name for lost in floor.lost_robots
    ):
        return body_id(name)
    return name if is_object_id(name) and floor.has(name) else shared


def name_of(cautious: CautiousObject, floor: Floor, device: str) -> str:
    """Return the name that means an object on a device."""
    for observed in cautious.observed_tracks:
        name = observed.device if observed.sensor == POSE_REPORT else observed.obstacle
        if name and object_named(name, floor, device) == cautious.id:
            return name
    return cautious.id
