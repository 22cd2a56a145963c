"""`FloorBasis`: the evidence behind the floor inputs of one inference. This module does no I/O and reads no clock."""

from __future__ import annotations

import math
from functools import cached_property
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.evidence import Evidence, may_see, survey
from flockmq_agent.world.floor.ground import REACH_M, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.floor.own_pose import OwnPose
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.values.floor_values import FloorMoment

__all__ = ["FloorBasis", "object_evidence", "other_kinds_hint", "undetected_kinds"]

NEAR_M: Final = 5.0
"""The range of the ground whose scans give the age of an input without a range. If nobody covers any of it, `REACH_M`
takes its place. A slow camera beyond the braking distance then causes no fallback."""


class FloorBasis:
    """The floors as they were when a model's inputs were filled, and what those inputs need of them.

    Args:
        floors: The floors by frame.
        own: The robot's pose.
        moments: The view from which each need was read.
        tells_blindness: Whether an input tells the model where nobody looks.
    """

    def __init__(
        self,
        floors: Mapping[str, Floor],
        own: OwnPose | None,
        moments: Mapping[Need, FloorMoment],
        *,
        tells_blindness: bool,
    ) -> None:
        self.floors, self.own = floors, own
        self.moments = moments
        self.tells_blindness = tells_blindness

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds that the inputs name."""
        return frozenset(kind for need in self.moments for kind in need.kinds)

    @cached_property
    def scans(self) -> Mapping[Need, Evidence]:
        """By need: the scan of the oldest point of its ground that is covered."""
        return {need: _oldest_scan(need, moment) for need, moment in self.moments.items()}

    def newest_scan_ns(self) -> int:
        """Return when the newest scan of the inputs' ground was made; 0 if there is none."""
        observers = (
            each
            for need, moment in self.moments.items()
            if (ground := moment.ground(need.where))
            for each in moment.floor.observers_near(ground.circle)
        )
        return max((each.scanned_ns for each in observers), default=0)

    def objects(self, need: Need) -> Iterator[Evidence]:
        """Yield the evidence for each object on the ground of a need."""
        return object_evidence(self.moments[need], _near(need), need.kinds)

    def failures(self, need: Need) -> Iterator[Evidence]:
        """Yield each failed observer that has left a part of a need's ground unwatched."""
        moment = self.moments[need]
        if (
            self.tells_blindness
            or not moment.floor.dark
            or not (ground := moment.ground(_near(need)))
        ):
            return
        near = moment.floor.observers_near(ground.circle)
        for kind in need.kinds or ("",):
            gaps = ground._replace(cells=survey(ground, _able(near, kind)).gaps)
            for each in _able(moment.floor.dark, kind):
                if may_see(each, gaps):
                    yield Evidence.missing(
                        f"{each.name} has failed, and nobody else scans its ground"
                    )


def object_evidence(
    moment: FloorMoment, where: Sector | str, kinds: Collection[str]
) -> Iterator[Evidence]:
    """Yield the newest scan of each object on some ground. The scans of those who do not see it say nothing about it.

    Landmarks have no age. Nor has an object that is known by a pose or an obstacle event, which come more rarely than
    scans and have lifetimes of their own.
    """
    for each in moment.objects_on(where, kinds):
        if each.is_lost:
            kind, observer = each.object.kind, each.members[0].observer
            if each.members[0].sensor != POSE_REPORT and not each.is_in_view:
                yield Evidence.missing(f"{observer} has lost sight of a {kind} nearby")
        elif each.members and all(
            member.sensor != POSE_REPORT and member not in moment.floor.untracked
            for member in each.members
        ):
            at_ns, observer = max((member.at_ns, member.observer) for member in each.members)
            yield Evidence.of_scan(observer, at_ns)


def other_kinds_hint(moment: FloorMoment, where: Sector | str, kinds: Collection[str]) -> str:
    """Return a clause about an observer of some ground that lists none of these kinds; empty if there is none."""
    ground = moment.ground(where)
    for each in moment.floor.observers_near(ground.circle) if ground else ():
        if ground and each.kinds and set(kinds).isdisjoint(each.kinds) and may_see(each, ground):
            return f"; {each.name} detects only {', '.join(each.kinds):.80}"
    return ""


def undetected_kinds(kinds: frozenset[str], floor: Floor) -> str:
    """Return a complaint if every observer lists the kinds that it detects, and no wanted kind is detected or known."""
    detected: set[str] = set()
    for each in floor.observers:
        if not (kinds and each.report.covers and each.kinds and kinds.isdisjoint(each.kinds)):
            return ""
        detected.update(each.kinds)
    if not detected or floor.nearest(0, 0, 1, kinds):
        return ""
    wanted, known = " or ".join(sorted(kinds)), ", ".join(sorted(detected))
    return f"no observer detects {wanted}; they detect {known:.200}"


def _near(need: Need) -> Sector | str:
    return need.where.limited(NEAR_M) if isinstance(need.where, Sector) else need.where


def _able(observers: Iterable[Observing], kind: str) -> list[Observing]:
    """Return the observers that detect a kind; all of them for the empty kind."""
    return [each for each in observers if not kind or each.detects(kind)]


def _oldest_scan(need: Need, moment: FloorMoment) -> Evidence:
    where = need.where
    if moment.floor.untracked and not moment.floor.observers:
        return Evidence(moment.now_ns, "obstacle events")  # they hold until they expire
    found = [_oldest_for(kind, where, moment) for kind in need.kinds or ("",)]
    if oldest := min(filter(None, found), default=None):
        return oldest
    ground = "the ground near this device" if isinstance(where, Sector) else f"the zone {where}"
    kinds = f" for {' or '.join(sorted(need.kinds))}" if need.kinds else ""
    hint = other_kinds_hint(moment, where, need.kinds)
    return Evidence.missing(f"no observer scans {ground}{kinds}{hint}")


def _oldest_for(kind: str, where: Sector | str, moment: FloorMoment) -> Evidence | None:
    """Return the evidence about one kind. Observers without a coverage count only if no other covers the ground."""
    tried = [where]
    if isinstance(where, Sector) and where.range_m == math.inf:
        tried = [where.limited(NEAR_M), where.limited(REACH_M)]
    for ground in filter(None, map(moment.ground, tried)):
        able = _able(moment.floor.observers_near(ground.circle), kind)
        if oldest := survey(ground, able).oldest:
            return oldest
        unstated = [each for each in able if not (each.report.covers or each.is_blind)]
        if unstated:
            return max(Evidence.of_scan(each.name, each.scanned_ns) for each in unstated)
    return None
