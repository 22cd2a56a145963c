"""Keeps the obstacles of a failed client on its robot's map.

A client without heartbeats is silent both when the path is clear and when it has crashed. The device can tell the two
apart only by a connection that ends without a DISCONNECT. The obstacles whose last report came on that connection are
then *abandoned*: they no longer expire on this robot, even after a restart. Other devices let them expire as usual.

An obstacle stays until any client reports it again or removes it, or an operator releases the robot. A client that
merely returns under the same id proves nothing. Agents with heartbeats have a stricter rule, which stops the robot
until they return (`world/state/own_programs.py`).
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from flockmq_agent.contract.limits import REPORTED_OBSTACLES_MAX
from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode, encode
from flockmq_agent.contract.typed_names import id_for, name_behind
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ReleasedEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.removable import is_hidden
from flockmq_agent.world.floor.state import stand_in_id
from flockmq_agent.world.views.view import Seen
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext

logger = get_logger(__name__)

_STORED_PREFIX: Final = "abandoned obstacle "
"""An obstacle's last report is stored in the node's database under this prefix and its id."""
LASTS_S: Final = 2.0
"""An abandoned obstacle is a problem once it has lasted this long, in which a client can reconnect and report it."""


class _Report(NamedTuple):
    event: Obstacle
    sender: str
    ends_ns: int


class _Abandoned(NamedTuple):
    event: Obstacle
    since_ns: int


class AbandonedObstacles(Part):
    """The last report of each obstacle of a robot's clients, and the abandoned ones. Other devices record nothing."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._world = context.node, context.world
        self._device, self._is_robot = context.local_device.device, context.config.is_robot
        self._prefix = f"flock/v1/{context.local_device.site}/obstacle/{self._device}/"
        self._reports: dict[str, _Report] = {}
        self._abandoned: dict[str, _Abandoned] = {}
        self._reported_again: set[str] = set()
        """Formerly abandoned obstacles. Each stays on the map until the world has the new report."""
        if self._is_robot:
            context.node.operations.on_client_event = self._on_client_event
            context.node.operations.on_client_end = self._on_client_end
            self._restore()

    def note(self, obstacle: str, event: Obstacle, sender: str = "", ends_ns: int = 0) -> None:
        """Note a removal of one of this device's obstacles, or a new report and its end, as soon as it is made."""
        if not self._is_robot:
            return
        self._reports.pop(obstacle, None)
        if event.state == "present":
            self._reports[obstacle] = _Report(event, sender, ends_ns)
            if len(self._reports) > REPORTED_OBSTACLES_MAX:
                del self._reports[next(iter(self._reports))]
        if obstacle in self._abandoned:
            self._forget(obstacle)
            self._reported_again.add(obstacle)

    def sender_of(self, obstacle: str) -> str:
        """Return the sender of an obstacle's last report; empty unless that is a client which is still connected."""
        return self._reports[obstacle].sender if obstacle in self._reports else ""

    def expired(self, name: str) -> Seen | None:
        """Return the abandoned obstacle with this name or object id, if its events have expired."""
        for obstacle, (event, _) in self._abandoned.items():
            is_meant = id_for(name) in {obstacle, self._object_id(obstacle, event)}
            if is_meant and self._world.obstacle_event(self._prefix + obstacle) is None:
                return Seen(self._device, obstacle, event, 0)
        return None

    def end(self, obstacle: str) -> None:
        """Let an abandoned obstacle expire: at once if its TTL is over."""
        self._forget(obstacle)
        self._world.own_programs.unpin(obstacle)

    def check(self) -> None:
        """Forget the reports that have ended, and follow what other devices have reported or removed."""
        now_ns = time.monotonic_ns()
        self._reports = {key: each for key, each in self._reports.items() if now_ns < each.ends_ns}
        for obstacle in list(self._reported_again):
            if obstacle not in self._reports or self._world.obstacle_event(self._prefix + obstacle):
                self._reported_again.remove(obstacle)
                self._world.own_programs.unpin(obstacle)
        for obstacle, abandoned in list(self._abandoned.items()):
            if self._is_superseded(obstacle, abandoned):
                self.end(obstacle)

    def listens(self) -> Listeners:
        return {ReleasedEvent: self._on_release}

    def problems(self) -> Iterator[ProblemFinding]:
        for obstacle, (event, _) in self._abandoned.items():
            name = name_behind(obstacle, event.typed_name)
            place = (
                ""
                if None in (event.x_m, event.y_m)
                else f" at ({event.x_m:z.1f}, {event.y_m:z.1f})"
            )
            yield ProblemFinding(
                "lost_object", f"the obstacle {name}, a {event.kind}{place}, no longer expires",
                "the client that reported it has crashed or lost its connection",
                f"report it again or remove it; or check the place and run `flockmq release {self._device}`",
                about=f"obstacle {obstacle}", after_s=LASTS_S,
            )  # fmt: skip

    def _on_client_event(self, topic: str, payload: bytes, sender: str) -> None:
        """Note an obstacle that a client publishes as an event of its own, without an operation."""
        if topic.startswith(self._prefix):
            with suppress(PayloadInvalid):  # the world refuses and reports it
                event = cast("Obstacle", decode("obstacle", payload))
                if not event.tracked:
                    ends_ns = time.monotonic_ns() + event.ttl_ms * 1_000_000
                    self.note(topic.removeprefix(self._prefix), event, sender, ends_ns)

    def _on_client_end(self, sender: str, has_failed: bool) -> None:  # noqa: FBT001 - passed by position
        now_ns = time.monotonic_ns()
        for obstacle in [key for key, each in self._reports.items() if each.sender == sender]:
            event, _, ends_ns = self._reports[obstacle]
            self._reports[obstacle] = _Report(event, "", ends_ns)  # its id may be used again
            if has_failed and now_ns < ends_ns and not self._node.has_stopped:
                self._node.operation_values.set(_STORED_PREFIX + obstacle, encode(event))
                self._abandon(obstacle, event, now_ns)

    def _abandon(self, obstacle: str, event: Obstacle, now_ns: int) -> None:
        self._abandoned[obstacle] = _Abandoned(event, now_ns)
        self._reported_again.discard(obstacle)
        self._world.own_programs.pin(obstacle)
        if len(self._abandoned) > REPORTED_OBSTACLES_MAX:
            self.end(oldest := next(iter(self._abandoned)))
            text = "%s keeps at most %d obstacles of failed clients, so the oldest, %s, expires"
            logger.warning(text, self._device, REPORTED_OBSTACLES_MAX, oldest)

    def _restore(self) -> None:
        now_ns = time.monotonic_ns()
        for obstacle, payload in self._node.operation_values.restored(_STORED_PREFIX).items():
            with suppress(PayloadInvalid):
                event = cast("Obstacle", decode("obstacle", payload))
                self._abandon(obstacle, event, now_ns)
                seen = Seen(self._device, obstacle, event, 0)
                self._world.floor_state.set_obstacle((self._device, obstacle), seen, now_ns)

    def _forget(self, obstacle: str) -> None:
        del self._abandoned[obstacle]
        self._node.operation_values.set(_STORED_PREFIX + obstacle, None)

    def _object_id(self, obstacle: str, event: Obstacle) -> str:
        return stand_in_id(("" if event.has_fleet_id else self._device, obstacle))

    def _is_superseded(self, obstacle: str, abandoned: _Abandoned) -> bool:
        """Return whether another device has removed an obstacle, or has reported it since it was abandoned."""
        shared, (event, since_ns) = self._world.floor_state.shared, abandoned
        removed = obstacle if event.has_fleet_id else self._object_id(obstacle, event)
        if is_hidden(event, shared.removed_ms(removed)):
            return True
        newest, published_ns = shared.newest(removed)
        is_same_object = all(own.obstacle != obstacle for own, _ in shared.collisions())
        is_new = newest is not None and newest.device != self._device and published_ns > since_ns
        return is_new and is_same_object

    def _on_release(self, _: ReleasedEvent) -> None:
        for obstacle in list(self._abandoned):
            self.end(obstacle)
