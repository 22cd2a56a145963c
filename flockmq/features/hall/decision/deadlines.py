"""The deadline of each thing that a command needs: the pose, the ground, and the objects on that ground.

Evidence holds for the command's `age_ns` from the moment at which it was measured. Ground is as old as its oldest
point (`floor/coverage.py`), and an object is as old as the newest scan that has it. Unwatched ground and the place of a
lost object have no evidence at all.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.hall.decision.curve import interpolate
from flockmq_agent.world.evidence.deadline import LEASE_NS_MIN, Deadline
from flockmq_agent.world.evidence.floor_basis import NEAR_M, oldest_scan
from flockmq_agent.world.floor.coverage import may_hide, may_see
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.places import PLACE_KIND
from flockmq_agent.world.floor.plan_points import PLAN_KINDS
from flockmq_agent.world.floor.walking import ways_from

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from flockmq.features.hall.decision.settings import Settings, Watched
    from flockmq_agent.world.evidence.deadline import NamedSources
    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.floor.ground import Ground, Need
    from flockmq_agent.world.floor.hall import Hall
    from flockmq_agent.world.values.floor_values import FloorMoment

BESIDE: Final = Sector(1.0, 180)
"""The ground on which a device may still touch somebody who has left a narrow sector."""
NEVER: Final = Deadline(math.inf, "")


class OfGround(NamedTuple):
    """The deadlines of a command's ground and objects."""

    deadlines: Sequence[Deadline]
    gap: str = ""
    """Describes the nearest unwatched ground that `reach` tolerates; empty if there is none."""
    limit: float = 0.0
    """The least safe value that this ground allows."""


class _Gap(NamedTuple):
    """A place at which somebody may be unseen."""

    way_m: float
    """Minus infinity for ground that no `reach` tolerates: the command has none, or nothing at all is watched."""
    why: str
    is_remembered: bool = False

    @property
    def deadline(self) -> Deadline:
        """The deadline of a command that needs this place."""
        return Deadline(-math.inf, self.why, is_remembered=self.is_remembered)


def of_pose(settings: Settings, basis: FloorBasis) -> Deadline:
    """Return the deadline of the robot's pose."""
    own = basis.own
    if not settings.pose:
        return NEVER
    if own is not None and own.problem:
        return Deadline.missing(own.problem)
    if own is not None and own.is_suspect(basis.at_ns):
        return Deadline.missing("the pose has jumped further than the robot can have moved")
    why = f"the pose {settings.pose} is missing, or older than {settings.age_ns // 1_000_000} ms"
    at_ns = -math.inf if own is None else own.at_ns
    return Deadline(at_ns + settings.age_ns, why, "the pose", at_ns)


def of_ground(settings: Settings, basis: FloorBasis, named: NamedSources, now_ns: int) -> OfGround:
    """Return the deadlines of `watched`, which replaces the sectors of the inputs, and of all other inputs."""
    watched = settings.watched
    of_ground = OfGround(()) if watched is None else _of_watched(settings, watched, basis, now_ns)
    needs = [need for need in basis.moments if watched is None or isinstance(need.where, str)]
    scans = {need: oldest_scan(need, basis.moments[need]) for need in needs}
    # Without a safe direction, a command does not claim to rest on all of its inputs.
    may_be_unwatched = named.has_observer or (not settings.safe and any(scans.values()))
    deadlines = list(of_ground.deadlines)
    for need, scan in scans.items():
        deadlines += _of_input(settings, need, basis.moments[need])
        if scan is not None:
            deadlines.append(_of_scan(settings, *scan))
        elif need.coverage != "told" and not may_be_unwatched:
            deadlines.append(Deadline.missing(_unscanned(need, basis.moments[need])))
    return of_ground._replace(deadlines=deadlines)


def _of_input(settings: Settings, need: Need, moment: FloorMoment) -> Iterator[Deadline]:
    """Yield the deadlines of the objects on an input's ground, and of the parts of it that must not be unwatched."""
    where = need.where.limited(NEAR_M) if isinstance(need.where, Sector) else need.where
    if (ground := moment.ground(where)) is None:
        why = moment.why_unwatched(where) if isinstance(where, str) else moment.why_no_pose()
        yield Deadline.missing(why)
        return
    yield from map(Deadline.missing, _blindness(need, moment, ground))
    yield from _of_objects(settings, moment, where, need.kinds)
    yield from (gap.deadline for gap in _lost_places(moment, where, need.kinds))


def _blindness(need: Need, moment: FloorMoment, ground: Ground) -> Iterator[str]:
    """Yield each reason for which an empty scan does not show that an input's ground is empty."""
    floor, kinds, is_told = moment.floor, need.kinds or [None], need.coverage == "told"
    if isinstance(zone := need.where, str) and not is_told:
        kind_of_zone = next(iter(need.kinds), "")
        is_whole = need.coverage == "some" or moment.zone(zone).is_watched(kind_of_zone)
        if not is_whole or zone in floor.layouts.unwatchable:
            yield moment.why_unwatched(zone, kind_of_zone)
    for observer in floor.observers_near(ground.circle):
        if observer.report.unplaced and any(may_hide(observer, ground, kind) for kind in kinds):
            yield f"{observer.name} detects something that it cannot place or classify"
    if is_told or not floor.dark:
        return
    # Ground that a fixed observer has covered is still needed after its failure.
    for kind in kinds:
        gaps = ground._replace(cells=floor.survey(ground, kind).gaps)
        for observer in floor.dark:
            if (kind is None or observer.detects(kind)) and may_see(observer, gaps):
                yield f"{observer.name} has failed, and no other observer scans its area"


def _of_watched(settings: Settings, watched: Watched, basis: FloorBasis, now_ns: int) -> OfGround:
    """Return the deadlines of the sector that must be watched wholly, as far as somebody can walk from it."""
    moment, sector = basis.moment_of(watched.frame), watched.sector
    if moment.pose is None:
        return OfGround([Deadline.missing(moment.why_no_pose())])
    floor = moment.floor
    scanned_kinds, object_kinds = _watched_kinds(watched, basis.moments, floor.hall)

    # With `reach`, ground whose scan is too old is merely unwatched.
    since_ns = now_ns - settings.age_ns + LEASE_NS_MIN if watched.reach else -math.inf
    deadlines, gaps = [], []
    x, y, heading = moment.pose
    ways = ways_from(floor.hall, x, y, sector.range_m)
    if not ways.is_on_floor:
        why = f"the pose ({x:.1f}, {y:.1f}) is inside a solid, or outside the walls"
        return OfGround([Deadline.missing(why)])
    ground = sector.ground((x, y, heading), floor.hall, watched.body_m)
    ground = ground._replace(cells=ground.cells & ways.in_range())
    for kind in scanned_kinds:
        oldest, cells = floor.survey(ground, kind, since_ns)
        if oldest is not None:
            deadlines.append(_of_scan(settings, oldest.scanned_ns, oldest.name))
        if cells:
            way_m = ways.to_cells(cells) if watched.reach and oldest else -math.inf
            gaps.append(_Gap(way_m, _unwatched(moment, ground, ways.nearest(cells), kind)))
    gaps += _lost_places(moment, sector, object_kinds)
    deadlines += _of_objects(settings, moment, sector, object_kinds)

    gaps.sort()
    needed_m = watched.reach[0][0] if watched.reach else math.inf
    if gaps and gaps[0].way_m > needed_m:
        return OfGround(deadlines, gaps[0].why, interpolate(watched.reach, gaps[0].way_m))
    return OfGround([gap.deadline for gap in gaps if gap.way_m <= needed_m] + deadlines)


def _watched_kinds(
    watched: Watched, needs: Collection[Need], hall: Hall
) -> tuple[list[str], frozenset[str]]:
    """Return the kinds for which the sector must be scanned, and those whose objects on it must be recent.

    Among the first, the empty text stands for all kinds. The second are empty for all kinds.
    """
    around = [need for need in needs if isinstance(need.where, Sector)]
    read = frozenset([kind for need in around or needs for kind in need.kinds or [""]] or [""])
    # Without a floor plan, only a sensor can report a class such as `wall`.
    of_plan = frozenset() if hall.is_open else PLAN_KINDS | {PLACE_KIND}
    scanned = watched.kinds or read - of_plan or frozenset([""])
    recent = scanned | read if around else scanned
    return sorted(scanned), frozenset() if "" in recent else recent


def _of_objects(
    settings: Settings, moment: FloorMoment, where: Sector | str, kinds: Collection[str]
) -> Iterator[Deadline]:
    """Yield the deadline of each tracked object. A landmark or an obstacle event holds until its sender changes it."""
    untracked = moment.floor.untracked
    for cautious in moment.objects_on(where, kinds):
        if (
            cautious.observed_tracks
            and not cautious.is_lost
            and not any(m in untracked for m in cautious.observed_tracks)
        ):
            yield _of_scan(settings, *max((m.at_ns, m.observer) for m in cautious.observed_tracks))


def _lost_places(
    moment: FloorMoment, where: Sector | str, kinds: Collection[str]
) -> Iterator[_Gap]:
    """Yield the places of lost objects on some ground, and those that the device is passing."""
    grounds = [where] if isinstance(where, str) else [where, BESIDE]
    for lost in moment.floor.possibly_occupied.touching(*moment.surroundings(where)):
        for ground in grounds if not kinds or lost.kind in kinds else ():
            if (way_m := moment.way_to(lost.place, ground)) is not None:
                why = f"{lost.observer} has lost sight of a {lost.kind} nearby"
                edge_m = way_m - moment.floor.bodies.widest_m([lost.kind])
                yield _Gap(edge_m, why, is_remembered=True)


def _of_scan(settings: Settings, scanned_ns: int, observer: str) -> Deadline:
    robot = observer.removesuffix(f"/{POSE_REPORT}")
    scan = f"the scan of {observer}" if robot == observer else f"the pose of {robot}"
    why = f"{scan} is older than {settings.age_ns // 1_000_000} ms"
    return Deadline(scanned_ns + settings.age_ns, why, scan, scanned_ns)


def _unwatched(moment: FloorMoment, ground: Ground, cells: int, kind: str) -> str:
    (x, y), hint = ground.window.point_in(cells), _explain(moment, ground, [kind])
    return f"the ground at ({x:.1f}, {y:.1f}) is not watched for {kind or 'all classes'}{hint}"


def _unscanned(need: Need, moment: FloorMoment) -> str:
    where, ground = need.where, moment.ground(need.where)
    what = "the ground near this device" if isinstance(where, Sector) else f"the zone {where}"
    kinds = f" for {' or '.join(sorted(need.kinds))}" if need.kinds else ""
    return (
        f"no observer scans {what}{kinds}{_explain(moment, ground, need.kinds) if ground else ''}"
    )


def _explain(moment: FloorMoment, ground: Ground, kinds: Collection[str]) -> str:
    """Return a clause about an observer that explains why some ground is unwatched; empty if there is none."""
    if not moment.floor.hall.is_confirmed:
        return "; the floor plan awaits confirmation, since the operator who saved it is revoked"
    for observer in moment.floor.observers_near(ground.circle):
        if observer.report.unplaced is not None:
            return f"; {observer.name} detects something that it cannot place or classify"
        if observer.report.ambiguity is not None:
            return f"; {observer.name} sends the ambiguous key {observer.report.ambiguity.key}"
        if observer.kinds and set(kinds).isdisjoint(observer.kinds) and may_see(observer, ground):
            return f"; {observer.name} detects only {', '.join(observer.kinds):.80}"
    return ""
