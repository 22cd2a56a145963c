"""`LastPoses`: where each lost robot was last, as the whole fleet knows it. This module does no I/O.

Any device whose pose reports of a robot expire is a witness of that robot's last pose. Each device retains a replica on
`floor/{device}/--lost-robots`, and every world joins the replicas: of one robot's poses, the newest wins. Poses are
ordered by the stamps that their own robot gave them, so no two clocks are compared.

A pose *ends* with its robot's next pose, a release by name, the robot's removal, or a scan that shows its place empty.
It is then shared once more with `has_ended`, which outranks that pose and all earlier ones, but no later one. So a
device that was away brings back no robot that has gone, and a release ends no pose that its side of a split has missed.

A device shares only what no replica has. That is usually nothing, since one witness is enough. It includes what it has
learnt from a replica that is gone, so removing a witness from the fleet loses nothing.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq_agent.contract.limits import TRACK_REPORTS_MAX
from flockmq_agent.contract.payloads.floor import (
    CLOCK_MAX,
    MISSED_BY_MAX,
    NO_STAMP,
    LastPose,
)
from flockmq_agent.world.floor.cautious import SAME_PLACE_M
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.contract.payloads.floor import Stamp, TrackReport

REPLICA_NAME: Final = "--lost-robots"
"""The last level of a replica's topic. Release 0.17.0 takes a replica for an empty layout, which the device's real
layout overrides only if its name sorts later."""
ROBOTS_MAX: Final = TRACK_REPORTS_MAX
"""Maximum robots whose last poses a device knows: as many as it can hear. The longest unchanged are evicted."""


class LastPoses:
    """The last poses of the robots that this device, or any other, has stopped hearing.

    Args:
        device: This device's id.
        show: Takes a silent robot's last pose whenever it differs from the one that this device has heard itself.

    Attributes:
        on_change: Called when there may be something new to share.
        released_here: By robot, the stamp of a pose that was released for this device alone.
    """

    def __init__(self, device: str, show: Callable[[LastPose], None]) -> None:
        self._device, self._show = device, show
        self.on_change: Callable[[], None] = lambda: None
        self.released_here: dict[str, Stamp] = {}
        self._live: dict[str, tuple[TrackReport, Stamp]] = {}
        """By robot: its unexpired pose report."""
        self._heard: dict[str, LastPose] = {}
        """By silent robot: its last pose, if only this device knows it. The next pose ends it without a message."""
        self._shared: dict[str, LastPose] = {}
        """By robot: the join of all replicas so far, and of what this device has ended."""
        self._replicas: dict[str, frozenset[LastPose]] = {}

    def of(self, robot: str) -> LastPose | None:
        """Return a robot's last pose, ended or not; None if it has none, or its poses arrive."""
        if robot in self._live:
            return None
        return self._heard.get(robot) or self._shared.get(robot)

    def lost(self) -> list[LastPose]:
        """Return the last poses that have not ended."""
        poses = map(self.of, self._shared | self._heard)
        return [pose for pose in poses if pose and not pose.has_ended]

    def outranks(self, robot: str, stamp: Stamp) -> bool:
        """Return whether the fleet has a pose of a robot that is at least as new as a stamp."""
        return robot in self._shared and self._shared[robot].stamp >= stamp

    def on_pose(self, robot: str, report: TrackReport, stamp: Stamp) -> Stamp:
        """Note a robot's pose report, which ends its last pose. Return the stamp that orders the report."""
        self._heard.pop(robot, None)
        self.released_here.pop(robot, None)
        if (shared := self._shared.get(robot)) is not None:
            if shared.stamp[1] == CLOCK_MAX:  # a forged one, which nothing could outrank
                del self._shared[robot]
            else:
                # The stamps of a robot with a new disk may begin below its earlier ones.
                stamp = max(stamp, _after(shared.stamp))
                if not shared.has_ended:
                    self._share(replace(shared, has_ended=True))
        self._live[robot] = report, stamp
        return stamp

    def on_silence(self, robot: str, missed_by: Iterable[str]) -> None:
        """Note that a robot's pose report has expired. `missed_by` are the observers that had overlooked the robot."""
        report, stamp = self._live.pop(robot, (None, NO_STAMP))
        if report and report.tracks:
            self.witness(LastPose(robot, report.frame, report.tracks[0], stamp, listed(missed_by)))

    def witness(self, pose: LastPose) -> None:
        """Note the last pose that this device has heard of a silent robot, now or before its start."""
        known = self.of(pose.robot)
        joined = _join_heard(pose, known) if known else pose
        if joined != self._shared.get(pose.robot):
            store_newest(self._heard, pose.robot, joined, ROBOTS_MAX)
            self.on_change()
        if joined != pose:
            self._show(joined)

    def set_replica(self, device: str, poses: Iterable[LastPose]) -> None:
        """Replace the replica of a device."""
        before, replica = self._replicas.pop(device, frozenset()), frozenset(poses)
        if replica:
            self._replicas[device] = replica
        for pose in sorted(replica - before, key=_rank):
            self._merge(pose)
        if replica != before:
            self.on_change()

    def end(self, robot: str) -> None:
        """End a lost robot's last pose for the whole fleet."""
        if (pose := self.of(robot)) and not pose.has_ended:
            self._merge(replace(pose, has_ended=True))

    def release_here(self, robot: str) -> None:
        """Note that a lost robot's last pose was released for this device alone."""
        if (pose := self.of(robot)) and not pose.has_ended:
            store_newest(self.released_here, robot, pose.stamp, ROBOTS_MAX)

    def is_released_here(self, pose: LastPose) -> bool:
        """Return whether a pose, or a later one, was released for this device alone."""
        return pose.robot in self.released_here and self.released_here[pose.robot] >= pose.stamp

    def own_replica(self) -> list[LastPose]:
        """Return what this device should retain: the poses that it retains already, and those that nobody does.

        The most urgent come first: ends that a replica contradicts, then lost robots, then the latest ends.
        """
        retained = frozenset[LastPose]().union(*self._replicas.values())
        of_others = retained - self._replicas.get(self._device, frozenset())
        listed_as_lost = {pose.robot for pose in retained if not pose.has_ended}
        known = reversed((self._shared | self._heard).values())
        return sorted(
            (pose for pose in known if pose not in of_others),
            key=lambda pose: (-1 if pose.robot in listed_as_lost else 1) if pose.has_ended else 0,
        )

    def is_retained(self, poses: Iterable[LastPose]) -> bool:
        """Return whether this device's replica consists of these poses."""
        return frozenset(poses) == self._replicas.get(self._device, frozenset())

    def _merge(self, pose: LastPose) -> None:
        robot, before = pose.robot, self.of(pose.robot)
        if shared := self._shared.get(robot):
            pose = _join(shared, pose)
        if robot in self._live and self._live[robot][1] > pose.stamp:
            pose = replace(pose, has_ended=True)
        if pose != shared:
            self._share(pose)
        if (heard := self._heard.pop(robot, None)) and (joined := _join_heard(heard, pose)) != pose:
            self._heard[robot] = joined
        if (after := self.of(robot)) and after != before:
            self._show(after)

    def _share(self, pose: LastPose) -> None:
        store_newest(self._shared, pose.robot, pose, ROBOTS_MAX)
        self.on_change()


def listed(observers: Iterable[str]) -> tuple[str, ...]:
    """Return the names of observers as a `LastPose` lists them."""
    return tuple(sorted(set(observers))[:MISSED_BY_MAX])


def _after(stamp: Stamp) -> Stamp:
    return stamp[0], min(stamp[1] + 1, CLOCK_MAX)


def _rank(pose: LastPose) -> tuple[Stamp, bool, int, str]:
    """Return the key that orders the poses of one robot. Its last part only breaks ties alike on all devices."""
    return pose.stamp, pose.has_ended, len(pose.missed_by), repr(pose)


def _is_at(one: LastPose, other: LastPose) -> bool:
    gap_m = math.dist(one.track.position, other.track.position)
    return one.frame == other.frame and gap_m <= SAME_PLACE_M


def _join(one: LastPose, other: LastPose) -> LastPose:
    """Return the newer of two poses of one robot. At one place, it lists the observers that have missed either."""
    older, newer = sorted((one, other), key=_rank)
    if newer.has_ended or older.has_ended or not _is_at(older, newer):
        return newer
    missed_by = listed(older.missed_by + newer.missed_by)
    return max(newer, replace(newer, missed_by=missed_by), key=_rank)


def _join_heard(heard: LastPose, known: LastPose) -> LastPose:
    """Like `_join`, for a pose that this device has heard itself.

    One that release 0.17.0 has stored has no stamp. It may be newer than a pose that has ended elsewhere, so it stays.
    """
    if heard.stamp == NO_STAMP and known.has_ended and not _is_at(heard, known):
        heard = replace(heard, stamp=_after(known.stamp))
    return _join(heard, known)
