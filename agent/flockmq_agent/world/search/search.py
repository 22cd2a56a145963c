"""`Search`: follows the scans and shared tiles of a device's floor, and chooses the places for its model.

It counts the reports of all observers, so a fixed camera searches too, and so does a robot that does not search itself.
A report only enters a queue when it arrives, since commands may be waiting for it.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.coverage import distance_m
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.places import PLACE_M, place_named
from flockmq_agent.world.search.grid import Grid, GridError
from flockmq_agent.world.search.ground import SearchedGround
from flockmq_agent.world.search.headway import Headway
from flockmq_agent.world.search.nearest import Claimed, Lookup
from flockmq_agent.world.search.scans import ScanCells, searching_coverage

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Coverage, Point
    from flockmq_agent.world.floor.hall import Hall
    from flockmq_agent.world.floor.index import Patch
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.floor.places import PlaceQuery
    from flockmq_agent.world.floor.state import FloorState
    from flockmq_agent.world.search.nearest import Place
    from flockmq_agent.world.values.floor_values import FloorMoment

WAITING_MAX: Final = 512
"""Maximum reports in the queue: those of 100 observers in a second. A dropped one leaves its ground unsearched."""
APART_M_MIN: Final = 1.5 * PLACE_M
"""The least distance between the places of two robots, so that these do not touch."""
APART_M_MAX: Final = 10.0
"""The greatest such distance. A sensor that sees further is likely to have its view blocked (an estimate)."""


class Progress(NamedTuple):
    """How far a search has got."""

    left: float
    """The share of the ground that is unsearched, from 0 to 1."""
    places: int
    """The number of places that are unsearched, except those that this robot has given up."""
    given_up: int


class Search:
    """The search of one device, in the frame of its `[floor]`.

    Args:
        state: The device's floors.
        device: Its id.
        kinds: The kinds that a scan must be able to detect; empty if any scan counts.
        unsearched_s: The longest time for which one of its inputs counts a scan.

    Attributes:
        problem: Why the floor plan cannot be searched, and what to do; empty if it can.
        is_stopped: Whether the robot may not move. It gives up no place meanwhile.
    """

    def __init__(
        self, state: FloorState, device: str, kinds: frozenset[str], unsearched_s: float
    ) -> None:
        self._state, self._device = state, device
        self.kinds, self.unsearched_s, self.frame = kinds, unsearched_s, state.default_frame
        self.problem, self.is_stopped = "", False
        self._hall: Hall | None = None
        self._on_grid: tuple[SearchedGround, Headway] | None = None
        self._waiting: deque[Observing] = deque(maxlen=WAITING_MAX)
        self._queued: dict[str, Observing] = {}
        """By observer: its newest report that has entered the queue."""
        self._cells: dict[str, ScanCells] = {}
        self._near_m: dict[str, float] = {}
        """By own sensor whose last scan has searched: how far from the robot its view begins."""
        self._apart_m = APART_M_MIN
        self._aims: dict[PlaceQuery, dict[tuple[int, int], Point]] = {}
        """For each input: `Lookup.aims`."""
        state.watchers.append(self)

    @classmethod
    def of(cls, state: FloorState) -> Search | None:
        """Return the search that follows a device's floors; None if it has none."""
        return next((each for each in state.watchers if isinstance(each, cls)), None)

    @property
    def has_own_scans(self) -> bool:
        """Whether a sensor of this device is searching ground."""
        return bool(self._near_m)

    def on_change(self, patch: Patch | None, /) -> None:
        """Queue a new report. An observer's first report, and its end, come without a patch."""
        if patch is not None:
            observers = [patch.observer] if patch.observer else []
        else:
            observers = list(self._state.reports.values())
            for name in self._queued.keys() - {observer.name for observer in observers}:
                del self._queued[name]
                self._cells.pop(name, None)
                self._near_m.pop(name, None)
        for observer in observers:
            is_scan = observer.sensor != POSE_REPORT and observer.report.frame == self.frame
            if is_scan and observer is not self._queued.get(observer.name):
                self._queued[observer.name] = observer
                self._waiting.append(observer)

    def ground(self) -> SearchedGround | None:
        """Apply the changes of the floor, and return the searched ground; None if there is a `problem`."""
        if (hall := self._state.hall_of(self.frame)) is not self._hall:
            self._set_hall(hall)
        if self._on_grid is None:
            self._waiting.clear()
            return None
        ground, headway = self._on_grid
        ground.set_tiles(self._state.searched.of(self.frame))
        while self._waiting:
            self._add_report(self._waiting.popleft(), ground, headway)
        return ground

    def places(self, moment: FloorMoment, query: PlaceQuery) -> list[Place]:
        """Return the places for the rows of an input, and note whether the robot gets on with them."""
        self.ground()
        if self._on_grid is None or moment.pose is None:
            return []
        (ground, headway), now_s = self._on_grid, moment.now_ns / 1e9
        claimed = Claimed.among(moment.claims, moment.holders, self._device, self._apart_m)
        near_m = min(self._near_m.values(), default=0.0)
        origin, aims = moment.pose[:2], self._aims.get(query, {})
        lookup = Lookup(ground, headway.retry_at_s, claimed, origin, near_m, now_s, aims)
        places = lookup.nearest(query)
        self._aims[query] = {each.square: each.point for each in places if not each.is_too_near}
        claim = moment.own and moment.own.claim
        if self.is_stopped or not (self.has_own_scans and moment.has_current_pose):
            headway.note(moment.pose, now_s, None, is_claimed=False)
        elif claim:
            headway.note(moment.pose, now_s, place_named(claim.object), is_claimed=True)
        elif goal := next((place.square for place in places if not place.is_taken), None):
            headway.note(moment.pose, now_s, goal, is_claimed=False)
        return places

    def progress(self, now_ns: int) -> Progress | None:
        """Return how far the search has got; None if there is a `problem`."""
        self.ground()
        if self._on_grid is None:
            return None
        (ground, headway), now_s = self._on_grid, now_ns / 1e9
        left = ground.oldest_s < now_s - self.unsearched_s
        given_up = int((left & (headway.retry_at_s > now_s)).sum())
        share = ground.share_left(now_s - self.unsearched_s)
        return Progress(share, int(left.sum()) - given_up, given_up)

    def _set_hall(self, hall: Hall) -> None:
        """Begin a new grid if the walls or solids have changed. The shared tiles bring back what was searched."""
        before, self._hall = self._hall, hall
        if before is not None and before.digest == hall.digest:
            return
        self._cells.clear()
        try:
            ground = SearchedGround(Grid(hall), self.kinds)
        except GridError as error:
            self._on_grid, self.problem = None, str(error)
        else:
            self._on_grid, self.problem = (ground, Headway(ground.places, self.unsearched_s)), ""

    def _add_report(self, observer: Observing, ground: SearchedGround, headway: Headway) -> None:
        if (name := observer.name) not in self._queued:
            return  # it has expired meanwhile
        coverage, is_own = searching_coverage(observer, self.kinds), observer.device == self._device
        if is_own:
            self._note_own_view(observer, coverage)
        if name not in self._cells:
            self._cells[name] = ScanCells(ground.grid)
        cells, at_s = self._cells[name].searched_by(coverage), observer.scanned_ns / 1e9
        for point in self._unconfirmed(observer) if cells else ():
            cells &= ~ground.grid.around(point)
        before_s = ground.add_scan(cells, at_s, is_own=is_own)
        if is_own and before_s < at_s - self.unsearched_s:
            headway.note_new_ground()

    def _unconfirmed(self, observer: Observing) -> list[Point]:
        """Return where a scan has detected something that is not a target yet. That ground needs another look."""
        kinds, landmarks = self.kinds & self._state.targets.current.kinds, self._state.landmarks
        return [
            track.position
            for track in observer.report.tracks
            if track.kind in kinds and not track.age_ms and track.object not in landmarks.stored
        ]

    def _note_own_view(self, observer: Observing, coverage: Coverage | None) -> None:
        own = self._state.own_pose
        pose = own.at(observer.scanned_ns) if own else observer.report.pose
        if coverage is None or pose is None:
            self._near_m.pop(observer.name, None)
            return
        self._near_m[observer.name] = distance_m(coverage, pose[:2])
        range_m = max(math.dist(pose[:2], point) for point in coverage.outline)
        self._apart_m = min(max(self._apart_m, range_m), APART_M_MAX)
