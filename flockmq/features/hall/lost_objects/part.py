"""The part that lets a deciding device remember lost objects: stores them, names them, and releases them on request.

They are stored in `lost-objects.json` in the state folder, since a restart must not release a robot either. The
objects that stand nearby are stored with them, and at a stop the moving ones too, in case their observers do not return
with this device. `released-robots.json` has the fleet's last poses that were released for this device alone.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import Stamp
from flockmq_agent.core.config.short_forms import INPUTS_FACTORY
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ReleasedEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.local.floor_needs import floor_needs
from flockmq_agent.world.floor.cautious import detected_place
from flockmq_agent.world.floor.ground import EVERYWHERE, Need
from flockmq_agent.world.floor.lost import LostTrack
from flockmq_broker.api.runtime import StoredValue

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

FILE: Final = "lost-objects.json"
RELEASED_FILE: Final = "released-robots.json"
SAVE_S: Final = 1.0
"""Time between two looks for a change. An object is stored once two looks have found it, standing or lost, which spares
the SD card those that are found again at once."""
MOVED_M: Final = 0.25
"""An object that has moved by less, half the width of a person, is not stored again."""
STANDING_S: Final = 5.0
"""Least time between two writes for a change of the objects that stand nearby: at most 17,000 small writes a day."""
LASTS_S: Final = 10.0
"""The object of a failed observer is a problem once it has lasted this long, unlike a dead spot of the radio."""


class LostObjectsPart(Part):
    """The lost objects of a device that has a command with `safe`, or a rule about the floor.

    Any other robot that a model moves keeps only the bodies of lost robots.
    """

    def __init__(self, context: PartContext) -> None:
        self._floor, self._device = context.world.floor_state, context.local_device.device
        self._world, self._node = context.world, context.node
        self._is_robot = bool(context.config.floor and context.config.floor.pose_reading)
        path = Path(context.config.state) / FILE
        self._file = StoredValue(path, list[LostTrack], [], "lost objects are forgotten")
        self._released_file = StoredValue(
            path.with_name(RELEASED_FILE),
            dict[str, Stamp],
            {},
            "released robots count as lost again",
        )
        self._poses = self._floor.last_poses
        self._poses.released_here.update(self._released_file.stored)
        self._lost = self._floor.remember_lost(
            self._file.stored,
            time.monotonic_ns(),
            reach_age_ms=context.config.reach_age_ms,
            only_bodies=not context.config.keeps_lost_objects,
        )
        if context.config.model_moves_robot:  # a robot may be lost before the model's first run
            self._floor.needs.update(floor_needs(context.config))
            if context.config.model and context.config.model.features != INPUTS_FACTORY:
                self._floor.needs.add(Need("", EVERYWHERE, frozenset()))  # it may read anything

    def listens(self) -> Listeners:
        return {ReleasedEvent: self._on_release, "status": self._on_status}

    def runs(self) -> PartTasks:
        return {"lost objects": self._keep_saving}

    async def stop(self) -> None:
        await self._save(self._lost.failed() + self._lost.nearby())

    def problems(self) -> Iterator[ProblemFinding]:
        lost = {
            (lost_object.track.object, detected_place(lost_object.track)): lost_object
            for lost_object in self._lost.blocking()
        }
        checked = self._floor.checked(time.monotonic_ns())
        for (_, (x, y)), lost_object in lost.items():
            place = f"({x:z.1f}, {y:z.1f})"
            release = f"check the place and run `flockmq release {self._device}`"
            if self._is_robot and not (checked and checked.has(lost_object)):
                release = f"check all such places and run `flockmq release {self._device} --all`"
            source = lost_object.observer
            why = f"{source} saw it there last, and no longer sees that place"
            if lost_object.is_body:
                source = lost_object.device
                why = f"that is the last pose that {source} has reported"
                release = f"once it is gone from there, run `flockmq release {source}`"
            yield ProblemFinding(
                "lost_object", f"a {lost_object.track.kind} is assumed to be still at {place}", why,
                f"restore {source}; or {release}",
                about=f"{lost_object.track.object} at {place}", after_s=LASTS_S,
            )  # fmt: skip

    def _on_release(self, release: ReleasedEvent) -> None:
        if release.is_everywhere or not self._is_robot:
            self._floor.release_lost()
        elif checked := self._floor.checked(time.monotonic_ns()):
            self._floor.release_lost(checked)

    def _on_status(self, message: Delivered, _: object) -> None:
        if (device := message.topic.rpartition("/")[2]) not in self._world.snapshot().members:
            self._floor.forget_robot(device)

    async def _keep_saving(self) -> None:
        standing: list[LostTrack] = []
        due_s = 0.0
        while True:
            before = set(map(_identity, self._lost.failed() + standing))
            await asyncio.sleep(self._node.seconds_to_tick(SAVE_S))
            if time.monotonic() >= due_s:
                now_standing = [lost for lost in self._lost.nearby() if lost.has_stood]
                # After a crash, an outranked pose would count as ended although its robot is still there.
                is_outranked = any(
                    lost.is_body and self._poses.outranks(lost.device, lost.stamp)
                    for lost in standing
                )
                if is_outranked or not _are_alike(standing, now_standing):
                    standing, due_s = now_standing, time.monotonic() + STANDING_S
            failed = [lost for lost in self._lost.failed() if _identity(lost) in before]
            await self._save(failed + standing)

    async def _save(self, tracks: list[LostTrack]) -> None:
        await self._released_file.save(dict(self._poses.released_here))
        await self._file.save(tracks)


def _identity(lost: LostTrack) -> tuple[str, str]:
    return lost.observer, lost.track.object


def _are_alike(old: list[LostTrack], new: list[LostTrack]) -> bool:
    """Return whether two lists have the same tracks at about the same places, without a new miss."""
    pairs = zip(sorted(old, key=_identity), sorted(new, key=_identity), strict=True)
    return len(old) == len(new) and all(
        _identity(one) == _identity(other)
        and math.dist(one.track.position, other.track.position) < MOVED_M
        and other.missed_by <= one.missed_by
        for one, other in pairs
    )
