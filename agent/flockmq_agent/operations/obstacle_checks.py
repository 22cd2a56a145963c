"""The part that warns of this device's obstacles that are beyond `extent_m`, have two positions, or share an id.

It reads the events, so it covers operations, Python's methods, sensors and raw events alike. It changes none of them:
a distant obstacle may be meant, degrees may be the place of its observer, and a refusal would hide a real obstacle.

One jump proves nothing, since trackers reuse ids and positions are noisy. But an id that stands for several objects
keeps *returning* to the places that it has just left. The world finds the shared ids that collide between devices
(`world/floor/shared_obstacles.py`).
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.geodetic import Origin
from flockmq_agent.contract.limits import REPORTED_OBSTACLES_MAX
from flockmq_agent.contract.messages import Obstacle, decode
from flockmq_agent.core.config.tables.floor import FloorConfig, position_problem
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.shared_obstacles import APART_M, RETURN_FRACTION
from flockmq_agent.world.kinds.obstacles import degrees_in
from flockmq_agent.world.kinds.registry import PREFIX
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.views.view import Seen
    from flockmq_broker.api.topics import Delivered

PLACES_MAX: Final = 3
"""The places that an id remembers having left, which is enough for four cameras."""
RETURNS_OF_CLIENTS: Final = 4
"""The returns in a row that are reported if several clients publish the id."""
RETURNS_OF_ONE: Final = 12
"""The returns in a row that are reported if one source publishes the id, which may be a noisy sensor."""
SHUTTLE_MPS: Final = 5.0
"""The speed at which a single source's object may really go back and forth: that of a forklift."""
SHOWN_S: Final = 30.0
"""How long a warning outlasts its last cause, so that somebody can see it."""
COLLISION_S: Final = 2.0
"""How long two devices must disagree about a shared obstacle, so that one stray detection is no problem."""


class _Place(NamedTuple):
    kind: str
    position: Point

    def __str__(self) -> str:
        return f"a {self.kind} at ({self.position[0]:g}, {self.position[1]:g})"


@dataclass(slots=True)
class _Trail:
    """The recent places of one id."""

    name: str
    place: _Place
    seen_s: float
    ends_s: float = 0.0
    """When the trail is forgotten."""
    is_on_map: bool = True
    """Whether `extent_m` applies. A sensor or a raw event may use a frame of its own, such as UTM."""
    degrees: Point | None = None
    """The latitude and longitude in its last report, if that is in the frame of `[floor]`."""
    left: tuple[_Place, ...] = ()
    """The places from which it has jumped, the latest first."""
    jumped_s: float = 0.0
    returns: int = 0
    """How many of its last jumps in a row were returns."""
    is_too_fast: bool = False
    """Whether one of these was faster than `SHUTTLE_MPS`."""

    def move(self, place: _Place, now_s: float) -> None:
        """Add the place of the next event."""
        jump_m = math.dist(self.place.position, place.position)
        if jump_m > APART_M:
            near_m = RETURN_FRACTION * jump_m
            others = [one for one in self.left if math.dist(one.position, place.position) > near_m]
            if len(others) < len(self.left) and now_s - self.jumped_s < SHOWN_S:
                self.returns += 1
                self.is_too_fast |= jump_m > SHUTTLE_MPS * (now_s - self.seen_s)
            else:
                self.returns, self.is_too_fast = 0, False
            self.left, self.jumped_s = (self.place, *others)[:PLACES_MAX], now_s
        self.place, self.seen_s = place, now_s


class ObstacleChecks(Part):
    """Follows the untracked obstacles of one device. Tracked ones are checked with their scans."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._device = context.node, context.local_device.device
        self._floor = context.config.floor or FloorConfig()
        self._origin = Origin(self._floor.origin, self._floor.extent_m)
        self._shared = context.world.floor_state.shared
        self._trails: dict[str, _Trail] = {}
        """By topic, the least recently reported first."""

    def listens(self) -> Listeners:
        return {"obstacle": self._on_event}

    def problems(self) -> Iterator[ProblemFinding]:
        now_s = time.monotonic()
        self._trails = {
            topic: trail for topic, trail in self._trails.items() if now_s < trail.ends_s
        }
        trails = self._trails.values()
        # One mistake usually affects all ids of a program, so only the latest is named.
        for check in self._beyond_extent, self._two_positions, self._several_objects:
            if finding := next(filter(None, map(check, reversed(trails))), None):
                yield finding
        if collision := next(self._shared.collisions(), None):
            yield _collision_problem(*collision)

    def _on_event(self, message: Delivered, outcome: Outcome) -> None:
        if message.origin != self._device or outcome is not Outcome.APPLIED:
            return
        # The world may already have a later event of the same turn.
        event, now_s = decode("obstacle", message.payload), time.monotonic()
        assert isinstance(event, Obstacle)
        trail = self._trails.pop(message.topic, None)
        if event.state == "gone" or event.tracked or event.x_m is None or event.y_m is None:
            return
        place = _Place(event.kind, (event.x_m, event.y_m))
        if trail is None or message.rebuild:
            trail = _Trail(event.typed_name or message.topic.rpartition("/")[2], place, now_s)
        trail.move(place, now_s)
        trail.ends_s = (message.published_ns / 1e9 or now_s) + max(event.ttl_ms / 1000, SHOWN_S)
        trail.is_on_map = bool(event.reported_by) or event.frame in {"", self._floor.frame}
        is_comparable = self._floor.origin and event.frame == self._floor.frame
        trail.degrees = degrees_in(event.further_fields) if is_comparable else None
        store_newest(self._trails, message.topic, trail, REPORTED_OBSTACLES_MAX)

    def _beyond_extent(self, trail: _Trail) -> ProblemFinding | None:
        problem = trail.is_on_map and position_problem(*trail.place.position, self._floor.extent_m)
        if not problem:
            return None
        why, _, remedy = problem.partition("; ")
        what = f"the obstacle {trail.name} is beyond extent_m"
        return ProblemFinding("operation", what, f"it {why}", remedy, about="extent")

    def _two_positions(self, trail: _Trail) -> ProblemFinding | None:
        if trail.degrees is None:
            return None
        if not (apart_m := self._origin.contradiction_m(trail.place.position, trail.degrees)):
            return None
        return ProblemFinding(
            "operation", f"the report of the obstacle {trail.name} contradicts itself",
            f"it is placed at its x and y, which are {apart_m:,.0f} m from its lat and lon",
            "give one position, or rename the fields that describe something else", about="positions",
        )  # fmt: skip

    def _several_objects(self, trail: _Trail) -> ProblemFinding | None:
        if trail.returns < RETURNS_OF_CLIENTS or time.monotonic() - trail.jumped_s > SHOWN_S:
            return None
        clients = self._node.clients.writers_of(f"{PREFIX}obstacle/{trail.name}/report")
        if len(clients) < 2 and not (trail.is_too_fast and trail.returns >= RETURNS_OF_ONE):
            return None
        names = ", ".join(client or "a client without an id" for client in clients)
        return ProblemFinding(
            "operation", f"several objects are reported as the obstacle {trail.name}, so only one is on the map",
            f"it jumps between {trail.left[0]} and {trail.place}" + (names and f", reported by {names}"),
            f"give each program ids of its own, such as north-{trail.name} and south-{trail.name}", about="ids",
        )  # fmt: skip


def _collision_problem(own: Seen, other: Seen) -> ProblemFinding:
    here, there = (
        _Place(seen.event.kind, (seen.event.x_m or 0.0, seen.event.y_m or 0.0))
        for seen in (own, other)
    )
    return ProblemFinding(
        "operation", f"{own.device} and {other.device} report different objects as the shared obstacle {own.name}",
        f"{own.device} reports {here}, and {other.device} {there}",
        f"leave out `shared`, or give each device names of its own, such as {own.device}-{own.name}; "
        "if it is one object, check their poses",
        about="shared ids", after_s=COLLISION_S,
    )  # fmt: skip
