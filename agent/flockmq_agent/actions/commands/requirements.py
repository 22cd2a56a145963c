"""Says until when the evidence that a command requires is recent enough.

That evidence is the robot's pose, the observers in `requires`, the ground in `watched`, and the scans behind the
floor inputs. An observer is judged by its last scan, not by its device's heartbeats: a device whose camera hangs is
alive. This module does no I/O and reads no clock.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.actions.commands.watched_ground import WatchedGround
from flockmq_agent.world.floor.evidence import Evidence
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.values.floor_basis import FloorBasis

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.config.tables.commands import ModelCommandConfig
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.reducer import World

__all__ = ["NEVER", "Deadline", "Requirements"]

INTRODUCTION_NS: Final = 6_000_000_000
"""How long a required reading waits for its device's `Resources`, which come every 5 s and tell whether it is a
camera's. A program sends none."""


class Deadline(NamedTuple):
    """When a result stops being usable. The least of several is the earliest."""

    at_ns: float
    """Minus infinity if the evidence is missing, rather than old."""
    why: str
    """The reason for the fallback from then on."""
    evidence: Evidence = Evidence.missing("")
    """The oldest thing on which the result rests."""


NEVER: Final = Deadline(math.inf, "")


class Requirements:
    """The evidence that one command requires.

    Args:
        config: The command's table.
        floor: The device's `[floor]`. Without it, observers in any frame count.
        world: The device's world.
    """

    def __init__(self, config: ModelCommandConfig, floor: FloorConfig | None, world: World) -> None:
        self._names, self._world = config.requires, world
        self._age_ms, self._age_ns = config.age_max_ms, config.age_max_ms * 1_000_000
        self._frame = None if floor is None else floor.frame
        self._pose = floor.pose_reading if floor else ""
        required = world.floor_state.required
        required.age_ns = min(required.age_ns, self._age_ns)
        required.devices.update(name.partition("/")[0] for name in config.requires)
        self._ground = None
        if config.watched is not None and floor is not None:
            self._ground = WatchedGround(config.watched, floor, world.device)
            required.range_m = max(required.range_m, config.watched.range_m)
        self._scanning: set[str] = set()
        """The entries of `requires` that have named an observer, in any frame. No reading satisfies them."""
        self._first_read_ns: dict[str, int] = {}
        self._heard: set[str] = set()
        """The entries that have been satisfied at some time."""

    def present(self) -> FloorBasis:
        """Return the floors as they are now, for a model without floor inputs or without a result."""
        world = self._world
        return FloorBasis(world.floors(), world.own_pose, {}, tells_blindness=False)

    def deadline(self, basis: FloorBasis, now_ns: int) -> Deadline:
        """Return the deadline of all evidence. Of several that have passed, the one that explains the others wins."""
        deadline = self.of_sources(basis, now_ns)
        if deadline.at_ns <= now_ns:
            return deadline
        oldest = min(self._on_the_ground(basis, now_ns), default=None)
        if oldest is None:
            return deadline
        why = oldest.text if oldest.is_missing else f"{oldest.text} is older than {self._age_ms} ms"
        return min(deadline, Deadline(oldest.at_ns + self._age_ns, why, oldest))

    def of_pose(self, basis: FloorBasis) -> Deadline:
        """Return the deadline of the robot's pose."""
        if not self._pose:
            return NEVER
        own, name = basis.own, f"{self._world.device}/{self._pose}"
        if own is not None and own.problem:
            return Deadline(-math.inf, own.problem)
        why = f"the pose {name} is missing, or older than {self._age_ms} ms"
        at_ns = -math.inf if own is None else own.at_ns
        return Deadline(at_ns + self._age_ns, why, Evidence(at_ns, "the pose"))

    def of_sources(self, basis: FloorBasis, now_ns: int) -> Deadline:
        """Return the deadline of the pose and of `requires`."""
        pose = self.of_pose(basis)
        if pose.at_ns <= now_ns:
            return pose
        return min([pose, *(self._of_entry(name, basis, now_ns) for name in self._names)])

    def _on_the_ground(self, basis: FloorBasis, now_ns: int) -> Iterator[Evidence]:
        """Yield the evidence about `watched`, which replaces the inputs' sectors, and about their other ground."""
        if self._ground is not None:
            yield from self._ground.evidence(basis, now_ns)
        # By naming an observer, the user has said that it is the one that matters, wherever the robot is.
        may_be_unwatched = basis.tells_blindness or bool(self._scanning)
        for need in basis.moments:
            if self._ground is None or not isinstance(need.where, Sector):
                if not (basis.scans[need].is_missing and may_be_unwatched):
                    yield basis.scans[need]
                yield from basis.objects(need)
                yield from basis.failures(need)

    def _of_entry(self, name: str, basis: FloorBasis, now_ns: int) -> Deadline:
        device, _, sensor = name.partition("/")
        observers = [
            each
            for floor in basis.floors.values()
            for each in floor.observers
            if each.device == device and sensor in {"", each.sensor}
        ]
        if observers:
            self._scanning.add(name)
        observers = [each for each in observers if self._frame in {None, each.report.frame}]
        usable = [each for each in observers if not _flaw_of(each, basis)]
        if observers and not usable:
            return Deadline(-math.inf, _flaw_of(observers[0], basis))
        ends = (min(each.scanned_ns + self._age_ns, each.expires_ns) for each in usable)
        at_ns: float = max(ends, default=-math.inf)
        evidence = Evidence.of_scan(
            name, max((each.scanned_ns for each in usable), default=-math.inf)
        )
        if name not in self._scanning and (reading := self._world.reading(device, sensor)):
            if basis.moments and (flaw := self._flaw_of_reading(name, now_ns)):
                return Deadline(-math.inf, flaw)
            at_ns = reading.made_ns + self._age_ns
            evidence = Evidence(at_ns - self._age_ns, f"the reading {name}")
        if at_ns > now_ns:
            self._heard.add(name)
        if name in self._heard:
            return Deadline(at_ns, f"no scan has come from {name} for {self._age_ms} ms", evidence)
        where = "" if self._frame is None else f' in the frame "{self._frame}"'
        return Deadline(
            at_ns, f"no recent scan{where} has come from {name} since the start", evidence
        )

    def _flaw_of_reading(self, name: str, now_ns: int) -> str:
        """Return why a reading is no evidence for a model with floor inputs; empty if it is."""
        device, _, sensor = name.partition("/")
        resources = self._world.resources(device)
        if resources is None:
            is_early = now_ns - self._first_read_ns.setdefault(name, now_ns) < INTRODUCTION_NS
            return f"{device} has not listed its sensors yet" if is_early else ""
        if sensor in resources.cameras:
            return (
                f"the camera {name} is not on the floor; calibrate it with floor in its [[sensor]]"
            )
        return ""


def _flaw_of(observer: Observing, basis: FloorBasis) -> str:
    """Return why an observer's scan is of no use to a model; empty if it is."""
    if observer.report.is_partial:
        return f"the scans of {observer.name} have objects that were refused, or have no position"
    if observer.is_blind:
        return f"{observer.name} no longer says what it covers"
    takes_all = not basis.moments or not all(need.kinds for need in basis.moments)
    if takes_all or any(map(observer.detects, basis.kinds)):
        return ""
    wanted, listed = " or ".join(sorted(basis.kinds)), ", ".join(observer.kinds)
    return f"{observer.name} detects no {wanted}, only {listed:.100}; use rename in its [floor.observers]"
