"""Turns the obstacles that agents report into events on `obstacle/{device}/{id}`.

The device supplies what an agent should not have to know: a version above all earlier ones, and a removal that lives as
long as any earlier event. Events have `reported_by`, so that a restarted device does not take them for a sensor's.

A world keeps an obstacle until the latest expiry among its events. So if an agent shortens a lifetime, the device
publishes a removal when the shorter one ends.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import BOOT_BITS, REPORTED_OBSTACLES_MAX
from flockmq_agent.contract.messages import Obstacle, encode
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.topics import TTL_MS_MAX, topic_names

if TYPE_CHECKING:
    from flockmq_agent.contract.operations import ReportObstacle
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered

__all__ = ["ReportedObstacles"]

_MS: Final = 1_000_000


class _Reported(NamedTuple):
    """The newest event of an obstacle."""

    event: Obstacle
    ends_ns: int
    """When its own lifetime ends."""
    kept_until_ns: int
    """When the lifetimes of all events of the obstacle have ended."""


class ReportedObstacles:
    """The obstacles that agents have reported to one device, whose `[floor]` has this `frame`."""

    def __init__(self, here: LocalDevice, world: World, frame: str) -> None:
        self._here, self._world, self._frame = here, world, frame
        self._reported: dict[str, _Reported] = {}

    def report(self, report: ReportObstacle, by: str) -> bool:
        """Publish an obstacle for a program on the device `by`, and return whether it is new.

        Raises:
            OperationRefused: The id is somebody else's, or a limit is reached.
            Refused: The mesh is full; try again later.
        """
        known = self._known(report.name, by)
        if known is None and len(self._reported) >= REPORTED_OBSTACLES_MAX:
            raise OperationRefused(
                f"this device has {REPORTED_OBSTACLES_MAX} obstacles, counting removed ones until their lifetime ends",
                "use the same id for the same obstacle, or a shorter ttl_s",
            )
        event = Obstacle(
            kind=report.kind, state="present", approach="", distance_m=0.0, version=0, at_ms=0, ttl_ms=report.ttl_ms,
            x_m=report.x_m, y_m=report.y_m, frame=report.frame or self._frame, reported_by=by,
        )  # fmt: skip
        self._publish(report.name, event, known)
        return known is None or known.event.state == "gone"

    def remove(self, obstacle: str, by: str) -> None:
        """Remove an obstacle if it is present. Raises what `report` does."""
        known = self._known(obstacle, by)
        if known is not None and known.event.state == "present":
            self._publish_removal(obstacle, known)
        elif known is None:
            owners = [
                device for device, each in self._world.snapshot().obstacles if each == obstacle
            ]
            if owners:
                raise OperationRefused(
                    f"the obstacle {obstacle} was reported by {owners[0]}, not by this device",
                    "remove it there, or let its lifetime end",
                )

    def resume(self, message: Delivered) -> None:
        """Take over an obstacle from before this device's start, after the world has applied its event."""
        held = self._world.obstacle_event(message.topic)
        obstacle = message.topic.rpartition("/")[2]
        if held is None or not held[0].reported_by:
            return
        event, kept_until_ns = held
        known = self._reported.get(obstacle)
        if known is None or known.event.version < event.version:
            ends_ns = (message.made_ns or time.monotonic_ns()) + event.ttl_ms * _MS
            known = _Reported(event, ends_ns, kept_until_ns)
        self._reported[obstacle] = known._replace(
            kept_until_ns=max(known.kept_until_ns, kept_until_ns)
        )

    def expire(self) -> None:
        """Forget the obstacles that all worlds have forgotten, and remove those whose shortened lifetime has ended."""
        now_ns = time.monotonic_ns()
        for obstacle, known in list(self._reported.items()):
            if known.kept_until_ns <= now_ns:
                del self._reported[obstacle]
            elif known.ends_ns <= now_ns and known.event.state == "present":
                with suppress(Refused):  # the next call tries again
                    self._publish_removal(obstacle, known)

    def _known(self, obstacle: str, by: str) -> _Reported | None:
        """Return what was last reported of an obstacle. Raises OperationRefused if `by` may not change it."""
        known, held = (
            self._reported.get(obstacle),
            self._world.obstacle_event(self._topic(obstacle)),
        )
        if held and held[0].state == "present" and not held[0].reported_by:
            raise OperationRefused(
                f"the id {obstacle} is in use by a sensor or for raw events", "choose another id"
            )
        if known and by not in {self._here.device, known.event.reported_by}:
            raise OperationRefused(
                f"the obstacle {obstacle} was reported by {known.event.reported_by}",
                "choose another id",
            )
        return known

    def _publish_removal(self, obstacle: str, known: _Reported) -> None:
        left_ms = math.ceil((known.kept_until_ns - time.monotonic_ns()) / _MS)
        ttl_ms = min(max(left_ms, 1), TTL_MS_MAX)
        self._publish(obstacle, replace(known.event, state="gone", ttl_ms=ttl_ms), known)

    def _publish(self, obstacle: str, event: Obstacle, known: _Reported | None) -> None:
        here, topic = self._here, self._topic(obstacle)
        earlier = [each[0].version for each in (known, self._world.obstacle_event(topic)) if each]
        version = max([here.node.incarnation << BOOT_BITS, *earlier]) + 1
        event = replace(event, version=version, at_ms=here.now_ms())
        here.publish_effect(topic, encode(event))
        ends_ns = time.monotonic_ns() + event.ttl_ms * _MS
        kept_until_ns = max(ends_ns, known.kept_until_ns if known else 0)
        self._reported[obstacle] = _Reported(event, ends_ns, kept_until_ns)

    def _topic(self, obstacle: str) -> str:
        here = self._here
        return topic_names.obstacle_topic(site=here.site, device=here.device, obstacle=obstacle)
