"""The part that retains this device's replica of the lost robots' last poses, and ends those of removed robots.

It runs on every device, since a gateway may be the only witness. It sleeps until a robot's poses stop or a replica
changes. Witnesses then wait for different times, so that the first one's message spares the others theirs.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.members import read_member
from flockmq_agent.contract.payloads.floor import LAST_POSES_MAX, FloorLayout
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.last_poses import REPLICA_NAME
from flockmq_broker.api.runtime import wait_for_event
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

WAIT_S: Final = 0.3
"""How long the first device by name waits before it writes, and how much longer for each doubling of the devices before
it. That is more than a message takes through a fleet, and adds up to 2.3 s for the last of 100 devices."""
RETRY_S: Final = 5.0
"""The time until a replica that the broker has refused is offered again."""


class LastPosesPart(Part):
    """Shares the last poses that only this device knows."""

    def __init__(self, context: PartContext) -> None:
        self._local_device, self._world = context.local_device, context.world
        self._poses = context.world.floor_state.last_poses
        self._topic = topic_names.floor_topic(
            site=self._local_device.site, device=self._local_device.device, name=REPLICA_NAME
        )
        self._changed = asyncio.Event()
        self._poses.on_change = self._changed.set
        self._changed.set()  # poses may have been restored
        self._is_refused = False
        self._unshared: list[str] = []
        """The lost robots for which the replica has no room."""

    def listens(self) -> Listeners:
        return {"status": self._on_status}

    def runs(self) -> PartTasks:
        return {"last poses": self._keep_sharing}

    async def stop(self) -> None:
        if self._local_device.node.has_restored:
            self._share()

    def names(self) -> Mapping[str, Collection[str]]:
        return {"floor": [REPLICA_NAME]}

    def problems(self) -> Iterator[ProblemFinding]:
        if self._is_refused or self._unshared:
            why = "a quota of the broker is full"
            if not self._is_refused:
                why = f"a device shares at most {LAST_POSES_MAX}, which leaves out {self._unshared[0]}"
            yield ProblemFinding(
                "last_poses", "it cannot share the last poses of all lost robots", why,
                "remove former devices with `flockmq fleet remove`", after_s=RETRY_S,
            )  # fmt: skip

    def _on_status(self, message: Delivered, _: object) -> None:
        self._end_if_removed(message.topic.rpartition("/")[2])

    async def _keep_sharing(self) -> None:
        while True:
            await wait_for_event(self._changed, RETRY_S if self._is_refused else None)
            await asyncio.sleep(self._wait_s())
            self._changed.clear()
            self._share()

    def _wait_s(self) -> float:
        alive = self._world.snapshot().alive(time.monotonic_ns())
        return WAIT_S * (1 + math.log2(1 + sum(name < self._local_device.device for name in alive)))

    def _share(self) -> None:
        for pose in self._poses.lost():
            self._end_if_removed(pose.robot)
        poses = self._poses.own_replica()
        replica, surplus = tuple(poses[:LAST_POSES_MAX]), poses[LAST_POSES_MAX:]
        self._unshared = [pose.robot for pose in surplus if not pose.has_ended]
        if self._poses.is_retained(replica):
            self._is_refused = False
        elif replica:
            layout = FloorLayout(frame=replica[0].frame, last_poses=replica)
            self._is_refused = not self._local_device.publish(self._topic, layout)
        else:
            self._is_refused = not self._local_device.delete(self._topic)

    def _end_if_removed(self, robot: str) -> None:
        """End the pose of a robot that is known to be removed. One without any status may only be unknown so far."""
        if self._poses.of(robot):
            topic = topic_names.status_topic(site=self._local_device.site, device=robot)
            status = self._local_device.node.ingress.retained_entry(topic)
            if status is not None and read_member(status.payload) is None:
                self._poses.end(robot)
