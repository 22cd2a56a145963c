"""Removes remembered objects, dismisses targets, and deletes the landmarks that a removal outdates.

A removal deletes the landmark and its twins (`world/floor/twins.py`). `world/floor/removed_landmarks.py` says why that
is not enough. A dismissal is a record of a table (`world/floor/targets.py`).
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

import msgspec

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import Landmark, is_object_id
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.parts.base import Part
from flockmq_agent.operations.removal_names import check_not_a_place
from flockmq_agent.operations.writer import CHECK_S, HasWriters
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.object_names import object_named
from flockmq_agent.world.floor.removable import is_person_or_robot
from flockmq_agent.world.floor.removed_landmarks import Removal
from flockmq_agent.world.floor.targets import DISMISSALS
from flockmq_agent.world.floor.twins import TWIN_M
from flockmq_agent.world.kinds.tables import RecordToPut
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.operations.acceptance import Acceptance
    from flockmq_agent.operations.tables import SharedTables
    from flockmq_agent.world.floor.view import Floor

STORED_MAX: Final = 256
"""How many of this device's own removals survive its restart, in 50 kB: half an hour's work of a quick robot."""
_STORED: Final = "removed landmark "
"""The prefix of the names of those stored values. They end in a number below `STORED_MAX`."""


class TargetOperations(Part):
    """Carries out `dismiss`, and `remove` for remembered objects. `ReportedObstacles` passes them on."""

    def __init__(self, context: PartContext) -> None:
        self._local_device, self._world, self._parts = (
            context.local_device,
            context.world,
            context.parts,
        )
        floor = context.config.floor or FloorConfig()
        self._frame = floor.frame
        context.world.floor_state.targets.remember(floor.remember)
        self._landmarks = context.world.floor_state.landmarks
        self._has_suspects = asyncio.Event()
        self._count = 0
        """How many removals this device has ever stored."""
        stored = []
        for value in context.node.stored_values.restored(_STORED).values():
            with suppress(ValueError):
                stored.append(msgspec.json.decode(value, type=tuple[int, str, Landmark, int]))
        for number, object_id, landmark, at_ms in sorted(stored, key=lambda each: each[0]):
            self._count = number + 1
            self._landmarks.removed.add(Removal(object_id, landmark, at_ms))

    def listens(self) -> Listeners:
        return {"landmark": self._on_landmark}

    def runs(self) -> PartTasks:
        return {"outdated landmarks": self._keep_deleting_outdated}

    def remove(self, name: str, late: Acceptance | None = None) -> bool:
        """Remove a remembered object. Return False if the name means something else, or a reported obstacle too."""
        floor, object_id, landmark = self._find(name)
        if landmark is None or is_person_or_robot(landmark.kind, floor.bodies):
            return False
        if object_id in floor.landmarks:
            for twin in [twin for twin, senior in floor.same_as.items() if senior == object_id]:
                self._remove(twin, self._landmarks.stored[twin][0], late)
            self._remove(object_id, landmark, late)
        elif self._landmarks.removed.get(object_id) is None:
            if landmark.kind not in floor.targets.kinds or not is_object_id(name):
                return False
            self._remove(object_id, landmark, late)  # its track's detections so far must not count
        return is_object_id(name) and all(
            observed.track.object != object_id for observed in floor.untracked
        )

    def dismiss(self, name: str, late: Acceptance | None = None) -> None:
        """Dismiss an object's class at its place, for all robots. Raises OperationRefused."""
        floor, object_id, landmark = self._find(name)
        if landmark is None:
            check_not_a_place(name)
            raise OperationRefused(
                f"{name} is not on the map, so it cannot be dismissed",
                "use the id of a target or an obstacle in `rows` of a result",
            )
        if is_person_or_robot(landmark.kind, floor.bodies):
            raise OperationRefused(
                f"{name} is a {landmark.kind}, and people and robots cannot be dismissed",
                "dismiss only what attracts a robot by mistake, such as a stain",
            )
        if floor.is_dismissed(object_id, landmark):
            return
        # The map has these as other objects, even those that list only a twin of this one.
        near = Circle(landmark.position, TWIN_M)
        others = floor.landmark_index.touching(near, (landmark.kind,)) | {
            observed.track.object
            for observed in floor.untracked
            if near.touches(observed.track.position, 0)
        }
        record = landmark.with_neighbours(sorted(others - {object_id}))
        tables = cast("SharedTables", self._parts.require(HasWriters).writers["table"])
        tables.put(DISMISSALS, object_id, RecordToPut(encode(record)), late)

    def _find(self, name: str) -> tuple[Floor, str, Landmark | None]:
        """Return the floor, the id and the place of what a name means, even if it has been removed."""
        stored = self._landmarks.stored.get(name)
        floor = self._world.floor(stored[0].frame if stored else self._frame)
        if stored is None and (removal := self._landmarks.removed.get(name)):
            return floor, name, removal.landmark
        object_id = object_named(name, floor, self._local_device.device)
        return floor, object_id, floor.place_of(object_id)

    def _remove(self, object_id: str, landmark: Landmark, late: Acceptance | None) -> None:
        if late and landmark.seen_ms > late.at_ms:
            return
        if object_id in self._landmarks.stored:
            self._local_device.node.effects.publish(
                self._topic(object_id), b"", retained=True, written_ms=late.at_ms if late else 0
            )
        at_ms = late.at_ms if late else self._local_device.now_ms()
        self._landmarks.removed.add(Removal(object_id, landmark, at_ms, time.monotonic_ns()))
        value = msgspec.json.encode((self._count, object_id, landmark, at_ms))
        self._local_device.node.stored_values.set(f"{_STORED}{self._count % STORED_MAX}", value)
        self._count += 1

    def _on_landmark(self, *_: object) -> None:
        if self._landmarks.removed.suspects:
            self._has_suspects.set()

    async def _keep_deleting_outdated(self) -> None:
        """Delete outdated landmarks in the turn after their arrival, and again later if the mesh is full."""
        self._on_landmark()
        while await self._has_suspects.wait():
            outdated = self._landmarks.removed.outdated(self._landmarks.grid)
            if all(self._local_device.delete(self._topic(key)) for key in outdated):
                self._has_suspects.clear()
            else:
                await asyncio.sleep(CHECK_S)

    def _topic(self, object_id: str) -> str:
        return topic_names.landmark_topic(site=self._local_device.site, object_id=object_id)
