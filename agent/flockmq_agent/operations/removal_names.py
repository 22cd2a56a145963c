"""Finds the report behind the name in a removal, which may be any id in a result's `rows`. This module does no I/O."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.floor.object_names import object_named
from flockmq_agent.world.floor.places import place_named
from flockmq_agent.world.floor.removable import is_person_or_robot
from flockmq_agent.world.floor.state import stand_in_id

if TYPE_CHECKING:
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.views.view import Seen

_TRACKED_ID: Final = re.compile(r"[1-9][0-9]{0,11}-[a-z2-7]{6}")
"""The ids that trackers give: a number and a `short_hash`. Those of reported obstacles begin with 0."""


def report_named(name: str, world: World, frame: str) -> Seen | None:
    """Return the newest report of the obstacle that a name means on this device; None if the name is unknown.

    Raises:
        OperationRefused: The name means an object that no agent has reported.
    """
    floor, shared = world.floor(frame), world.floor_state.shared
    object_id = object_named(name, floor, world.device)
    for observed in floor.track_index.observed_tracks(object_id):
        if not observed.obstacle:
            continue
        if unshared := shared.unshared.get(object_id):
            return unshared[0]
        if stand_in_id(("", obstacle := id_for(observed.obstacle))) == object_id:
            return shared.newest(obstacle)[0]
    if newest := shared.newest(id_for(name))[0]:  # of another frame
        return newest
    for cautious in floor.cautious:
        if cautious.id in {object_id, name}:
            check_removable(name, kind := cautious.object.kind, floor)
            raise OperationRefused(
                f"{name} is a sensor's detection of the class {kind}, not a reported obstacle or a target",
                "it goes when its place is seen empty; for targets, list the class in `remember` of [floor]",
            )
    return None


def check_may_be_shared(name: str, world: World) -> None:
    """Raise OperationRefused if an unknown name is a place's or a target's, and so not that of a report to come."""
    check_not_a_place(name)
    if world.floor_state.targets.current.kinds and _TRACKED_ID.fullmatch(name):
        raise OperationRefused(
            f"{name} is not on the map, so it cannot be removed",
            "use the id of a target or an obstacle in `rows` of a result",
        )


def check_not_a_place(name: str) -> None:
    """Raise OperationRefused if a name is that of a place to search."""
    if place_named(name):
        raise OperationRefused(
            f"{name} is a place to search, which cannot be removed or dismissed",
            "it leaves the rows once scans have covered it, or the robot has given it up",
        )


def check_removable(name: str, kind: str, floor: Floor) -> None:
    """Raise OperationRefused if an object is a person or a robot."""
    if is_person_or_robot(kind, floor.bodies):
        raise OperationRefused(
            f"{name} is of the class {kind}, and a person or a robot cannot be removed",
            "remove only what the robot has collected; an agent can still withdraw its own report",
        )
