"""Derives the reports and readings of other devices that this device needs. This module does no I/O."""

from __future__ import annotations

import math
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.limits import TRACK_REPORTS_MAX
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.fleet.interest.footprints import Box, footprint_of, kinds_of, slack_m
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.ground import REACH_M, Need, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.state import MARGIN_M
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.reducer import World

AHEAD_S: Final = 3.0
"""How far ahead a moving device looks. An interest changes what links carry at once, but a channel may take this
long."""
SILENT_NS: Final = 60_000_000_000
"""How long a silent observer keeps its footprint, so that it is wanted from its first report after an outage on."""


class TopicNeeds(NamedTuple):
    """What a device needs at one moment."""

    needed: dict[str, str]
    """By topic that decisions rest on: its origin. The required ones come first."""
    distant: set[str]
    """The topics of the reports whose samples suffice."""
    nearby: dict[str, str]
    """By topic of the other reports of fixed observers: its origin."""
    teammates: dict[str, str]
    """The origin of each robot's report that is read but not required, by topic. Some are also in `needed`."""


class _Place(NamedTuple):
    """Where an observer has last reported."""

    topic: str
    frame: str
    box: Box | None
    kinds: frozenset[str]
    published_ns: int


class _Area(NamedTuple):
    """The ground within some distance of a box."""

    frame: str
    box: Box
    range_m: float


class _Search(NamedTuple):
    """The ground on which an object would be among the nearest for a need without a range."""

    area: _Area
    pose: Pose
    view_deg: float
    kinds: frozenset[str]

    def concerns(self, frame: str, box: Box, kinds: frozenset[str]) -> bool:
        """Return whether an observer may see such an object. One without its kind would tell all devices at once."""
        if not (kinds & (self.kinds or kinds) and _touches([self.area], frame, box)):
            return False
        radius_m = math.dist(box[:2], box[2:]) / 2
        offset = to_pose(self.pose, (box.left + box.right) / 2, (box.bottom + box.top) / 2)
        if radius_m == math.inf or (distance_m := math.hypot(*offset)) <= radius_m:
            return True
        size_deg = 2 * math.degrees(math.asin(radius_m / distance_m))
        return Sector(view_deg=self.view_deg + size_deg).faces(*offset)


class Surroundings:
    """The places of all observers, and the ground that one device reads."""

    def __init__(
        self,
        world: World,
        commands: Sequence[ModelCommandConfig],
        model_requires: Sequence[str] = (),
    ) -> None:
        self._world = world
        names = [*model_requires, *(name for command in commands for name in command.requires)]
        self._required = [name.partition("/")[::2] for name in names]
        self._watched = {
            Need("", Sector(command.watched.range_m), frozenset())
            for command in commands
            if command.watched
        }
        self._places: dict[tuple[str, str], _Place] = {}
        self._reading: set[_Area] = set()
        self._searches: list[_Search] = []

    @property
    def has_observers(self) -> bool:
        """Whether any device has reported lately."""
        return bool(self._places)

    def is_outdated(self, observer: Observing, sensor: str) -> bool:
        """Return whether an own report has left its footprint since `topic_needs`, or a distant one has come near."""
        box, frame, slack = (
            footprint_of(observer),
            observer.report.frame,
            self._slack_m(observer.device),
        )
        if box is None:
            return False
        if observer.device != self._world.device:
            kinds = kinds_of(observer)
            return not _is_bare_pose(sensor, kinds) and self._reads(
                frame, box.widened(slack), kinds
            )
        place = self._places.get((observer.device, sensor))
        return not (
            place and place.frame == frame and place.box and place.box.widened(slack).holds(box)
        )

    def forget_silent(self, now_ns: int) -> None:
        """Forget the observers that have been silent for long."""
        self._places = {
            key: place
            for key, place in self._places.items()
            if now_ns - place.published_ns < SILENT_NS
        }

    def topic_needs(
        self, now_ns: int, queries: Iterable[Need] = (), *, knows_hall: bool = True
    ) -> TopicNeeds:
        """Return what decisions, trackers and the `queries` of clients need now.

        Until a device `knows_hall` after a dead spot, any object would seem to be the nearest, so it searches for none.
        """
        self._note_places()
        world, places = self._world, self._places
        needs = world.floor_state.needs | self._watched
        read = {*needs, *queries}
        deciding = set(self._areas(needs, 0, now_ns))
        # Lost objects are kept within `REACH_M` at least, and a tracker shares ids with all that see its ground.
        self._reading = set(self._areas(read, REACH_M, now_ns)) | {
            _Area(place.frame, place.box, self._slack_m(device))
            for (device, sensor), place in places.items()
            if device == world.device and sensor != POSE_REPORT and place.box
        }
        self._searches = list(self._searches_of(read, now_ns)) if knows_hall else []
        interest = TopicNeeds(dict(self._required_topics()), set(), {}, {})
        own = world.floor_state.own_pose
        has_claims = bool(own and own.claim) or any(need.reads_claims for need in needs)
        for (device, sensor), place in places.items():
            if device == world.device or place.topic in interest.needed:
                continue
            # A robot may claim an object from any distance.
            if has_claims and sensor == POSE_REPORT:
                interest.teammates[place.topic] = device
                continue
            box = place.box and place.box.widened(self._slack_m(device))
            is_bare = _is_bare_pose(sensor, place.kinds)
            if box is None or is_bare or not self._reads(place.frame, box, place.kinds):
                interest.distant.add(place.topic)
                continue
            is_of_robot = (device, POSE_REPORT) in places
            if is_of_robot:
                interest.teammates[place.topic] = device
            if sensor != POSE_REPORT and _touches(deciding, place.frame, box):
                interest.needed[place.topic] = device
            elif not is_of_robot:
                interest.nearby[place.topic] = device
        return interest

    def _reads(self, frame: str, box: Box, kinds: frozenset[str]) -> bool:
        return _touches(self._reading, frame, box) or any(
            search.concerns(frame, box, kinds) for search in self._searches
        )

    def _ahead_m(self) -> float:
        own = self._world.floor_state.own_pose
        return AHEAD_S * math.hypot(*own.velocity_mps) if own else 0.0

    def _slack_m(self, device: str) -> float:
        return slack_m(is_robot=(device, POSE_REPORT) in self._places)

    def _note_places(self) -> None:
        site, places = self._world.site, self._places
        for key, observer in self._world.floor_state.reports.items():
            place = places.get(key)
            if place is None and len(places) < TRACK_REPORTS_MAX:
                topic = topic_names.tracks_topic(site=site, device=key[0], sensor=key[1])
                places[key] = _Place(
                    topic,
                    observer.report.frame,
                    footprint_of(observer),
                    kinds_of(observer),
                    observer.published_ns,
                )
            elif place is not None and place.published_ns != observer.published_ns:
                box = footprint_of(observer) or place.box
                if observer.is_blind and box and place.box:  # it will see its ground again
                    box = Box.around((box[:2], box[2:], place.box[:2], place.box[2:]))
                places[key] = _Place(
                    place.topic,
                    observer.report.frame,
                    box,
                    kinds_of(observer),
                    observer.published_ns,
                )

    def _required_topics(self) -> Iterator[tuple[str, str]]:
        world = self._world
        for device, sensor in self._required:
            if device == world.device:
                continue
            topics = [
                place.topic
                for (of, name), place in self._places.items()
                if of == device and name != POSE_REPORT and sensor in {"", name}
            ]
            if not topics and world.reading(device, level := id_for(sensor)):
                topics = [topic_names.sensor_topic(site=world.site, device=device, name=level)]
            yield from ((topic, device) for topic in topics)

    def _searches_of(self, needs: Iterable[Need], now_ns: int) -> Iterator[_Search]:
        """Yield the search of each need without a range. It ends behind the last object that the need gets."""
        world = self._world
        for need in needs:
            if isinstance(need.where, Sector) and need.where.range_m == math.inf:
                moment = FloorMoment(
                    world.floors(), need.frame, world.device, now_ns, world.floor_state.own_pose
                )
                if (pose := moment.pose) is None:
                    continue
                last = next(islice(moment.rows(need), need.rows - 1, None), None)
                range_m = last.distance_m + MARGIN_M + self._ahead_m() if last else math.inf
                area = _Area(moment.floor.frame, Box.around([pose[:2]]), range_m)
                yield _Search(area, pose, need.where.view_deg, need.kinds)

    def _areas(self, needs: Iterable[Need], least_m: float, now_ns: int) -> Iterator[_Area]:
        """Yield the ground that each need may soon be about, however the device turns."""
        world, own = self._world, self._world.floor_state.own_pose
        for need in needs:
            moment = FloorMoment(world.floors(), need.frame, world.device, now_ns, own)
            frame, pose = moment.floor.frame, moment.pose
            if isinstance(need.where, str):
                if outline := moment.floor.outlines.get(need.where):
                    yield _Area(frame, Box.around(outline), MARGIN_M)
                continue
            if pose is None and own is not None:  # a robot without a pose is probably where it was
                frame, pose = own.frame, own.pose
            if pose is not None:
                range_m = max(need.where.limited(REACH_M).range_m, least_m)
                yield _Area(frame, Box.around([pose[:2]]), range_m + MARGIN_M + self._ahead_m())


def _is_bare_pose(sensor: str, kinds: frozenset[str]) -> bool:
    """Return whether a report is the pose of a robot without a body. It puts no object on any floor."""
    return sensor == POSE_REPORT and not kinds


def _touches(areas: Iterable[_Area], frame: str, box: Box) -> bool:
    return any(area.frame == frame and area.box.gap_m(box) <= area.range_m for area in areas)
