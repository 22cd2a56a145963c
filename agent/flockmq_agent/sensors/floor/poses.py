"""Where this device is: a fixed place, or the poses that a robot gives. A refused pose ends the current one at once."""

from __future__ import annotations

import json
import math
import sys
from contextlib import suppress
from numbers import Real
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.geodetic import GeoPoint, Origin
from flockmq_agent.contract.messages import PayloadInvalid, decode_reading
from flockmq_agent.contract.position_keys import (
    AGE_KEYS,
    Meaning,
    PlacementError,
    check_localised,
    read_age_ms,
    read_frame,
    read_timestamp,
)
from flockmq_agent.contract.text.non_finite import is_non_finite, non_finite_fields
from flockmq_agent.core.config.tables.floor import position_problem, wrapped
from flockmq_agent.sensors.floor.ambiguous_keys import (
    ambiguous_in_pose,
    ambiguous_timestamps,
    remedy_for,
)
from flockmq_agent.sensors.floor.headings import HeadingCheck
from flockmq_agent.sensors.floor.own_motion import OwnMotion
from flockmq_agent.sensors.floor.pose_statements import (
    PLACE_KEYS,
    Mistake,
    own_fields,
    read_claim,
    read_velocity,
)
from flockmq_agent.sensors.floor.quaternions import with_heading
from flockmq_agent.sensors.floor.repetitions import Repetitions
from flockmq_agent.world.floor.hall import NO_HALL, Hall
from flockmq_agent.world.floor.own_pose import HISTORY_NS, POSE_LIFETIME_NS, OwnPose

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig


LATE_SCAN: Final = (
    f"the scan is older than the {HISTORY_NS / 1e9:g} s for which poses are kept; use a faster detector, or free the "
    "CPU"
)
_REQUIRED_KEYS: Final = "x_m, y_m, and heading_rad or heading_deg"
_HEADING_KEYS: Final = ("heading_rad", "heading_deg", "compass_deg")


class PoseReader:
    """Reads the successive poses of one source."""

    def __init__(self, extent_m: float, origin: GeoPoint | None = None) -> None:
        self._extent_m = extent_m
        self._origin = Origin(origin, extent_m)
        self._headings = HeadingCheck()

    def read(self, fields: Mapping[str, Any], frame: str, at_ns: int) -> tuple[Pose, Meaning]:
        """Return the pose in a JSON object, with its heading from -π to π, and its age and time stamp.

        Raises:
            PlacementError: A field is missing, is no number or is evidently in another unit, or the frame is another.
        """
        fields = _in_plain_keys(fields)
        check_localised(fields)
        named, meaning = read_frame(fields), Meaning(read_age_ms(fields), read_timestamp(fields))
        if not _is_in(frame, named):
            raise PlacementError(
                f'the pose is in the frame {named!r:.40}; give it in "{frame}", or set frame in [floor]'
            )
        is_geodetic = "lat" in fields and all(
            fields.get(key) is None or is_non_finite(fields[key]) for key in ("x_m", "y_m")
        )
        if is_geodetic:
            x, y = self._origin.place(_number(fields, "lat"), _number(fields, "lon"))
        else:
            x, y = _number(fields, "x_m"), _number(fields, "y_m")
        heading = _heading(
            fields, is_geodetic=is_geodetic, has_north=self._origin.point is not None
        )
        return self.checked((x, y, heading), at_ns), meaning

    def checked(self, pose: Pose, at_ns: int) -> Pose:
        """Return a pose with its heading from -π to π. Raises PlacementError if it is evidently in other units."""
        x, y, heading = map(float, pose)
        if problem := position_problem(x, y, self._extent_m) or self._headings.problem(
            (x, y, heading), at_ns
        ):
            raise PlacementError(f"the pose {problem}")
        return wrapped((x, y, heading))


class PoseHistory:
    """The poses of this device.

    Args:
        config: The device's `[floor]`.
        commands: The device's commands. A pose lasts as long as the most patient of them accepts it. With a safe
            direction, a pose that jumps is suspect, and a pose at which nobody can stand is refused.
        hall_of: Returns the hall that is in force for a frame.
    """

    def __init__(
        self,
        config: FloorConfig,
        commands: Sequence[ModelCommandConfig] = (),
        hall_of: Callable[[str], Hall] = lambda _: NO_HALL,
    ) -> None:
        self._config, self._hall_of = config, hall_of
        self._reader = PoseReader(config.extent_m, config.origin)
        self._lifetime_ns = max(
            [POSE_LIFETIME_NS, *(command.age_max_ms * 1_000_000 for command in commands)]
        )
        self._has_safe_commands = any(command.safe for command in commands)
        self._repetitions = Repetitions()
        self._motion: OwnMotion | None = None
        self.claimed = ""
        """The name of the object that the newest pose claims; empty if there is none."""
        self.fields: dict[str, float] = {}
        """The numbers of the newest pose that other robots get."""
        self.mistakes: dict[str, Mistake | None] = {}
        """What is wrong with the `velocity`, the `heading` and the `claim` of the newest pose."""
        self.own: OwnPose | None = None
        """A robot's newest pose, which may have expired; None before its first reading."""
        self._was_known = False
        """Whether the robot has had a pose, and has not named another frame since."""
        self._stamp_key = ""
        """The ambiguous key by which the newest pose is a repetition; empty if there is none."""
        self.is_off_map = False
        """Whether the newest pose that could be read was refused, because nobody can stand there."""

    @property
    def problem(self) -> str:
        """Why the newest reading was no pose; empty if it was one."""
        return self.own.problem if self.own else ""

    @property
    def has_wrong_heading(self) -> bool:
        """Whether the newest pose was refused because the headings contradict the positions."""
        return self._motion is not None and "" != self.problem == self._motion.heading_problem

    def add_payload(
        self, payload: bytes, at_ns: int, values: Mapping[str, Any] | None = None
    ) -> None:
        """Take the reading that `pose` names, as it was published. `values` are its fields, if they are known."""
        try:
            self.add(_with_non_finite(values or decode_reading(payload).values, payload), at_ns)
        except PayloadInvalid as error:
            self.refuse(error, at_ns)

    def add(self, fields: Mapping[str, Any], at_ns: int) -> None:
        """Take the fields of the reading that `pose` names. A repetition with the same time stamp renews nothing."""
        try:
            fields = _in_plain_keys(fields)
            pose, meaning = self._reader.read(fields, self._config.frame, at_ns)
            self._check_keys(fields, meaning)
            self._check_place(pose)
        except PlacementError as error:
            self.refuse(error, at_ns)
            with suppress(PlacementError):
                self._was_known &= _is_in(self._config.frame, read_frame(fields))
            return
        self.claimed, self.mistakes["claim"] = read_claim(fields)
        if self._is_repeated(fields, pose, meaning, at_ns):
            return
        at_ns -= int(meaning.age_ms * 1e6)
        motion = self._follow(fields, pose, at_ns)
        if motion.heading_problem:
            self.refuse(PlacementError(motion.heading_problem), at_ns)
            return
        before, self._was_known = self.own if self._was_known else None, True
        if self.own is None or self.problem:
            self.own = OwnPose(self._config.frame, at_ns, pose, lifetime_ns=self._lifetime_ns)
        elif at_ns >= self.own.at_ns:
            self.own = self.own.followed_by(at_ns, pose)
        if self.own.at_ns == at_ns:
            self.own = self.own.moving_at(motion.velocity_mps, is_standing=motion.is_standing)
            self.fields = own_fields(fields) if self._config.body else {}
        if self._has_safe_commands and before is not None and at_ns >= before.at_ns:
            self.own = self.own._replace(jump=before.jump_to(at_ns, pose))

    def _follow(self, fields: Mapping[str, Any], pose: Pose, at_ns: int) -> OwnMotion:
        """Pass a pose to the robot's motion, and return that. It begins anew after an outage of the poses."""
        motion = self._motion
        if motion is None or at_ns > motion.at_ns + self._lifetime_ns:
            motion = OwnMotion(at_ns, pose, drives_sideways=self._config.drives_sideways)
        if at_ns >= motion.at_ns:
            stated, mistake = read_velocity(fields)
            motion.add(at_ns, pose, stated)
            self.mistakes["velocity"] = mistake or motion.velocity_mistake
            self.mistakes["heading"] = motion.heading_mistake
        self._motion = motion
        return motion

    def _check_keys(self, fields: Mapping[str, Any], meaning: Meaning) -> None:
        """Raise PlacementError if a pose has an ambiguous key that `[floor]` does not ignore."""
        for key in ambiguous_in_pose(fields, self._config.frame, meaning.age_ms):
            if not self._config.ignores(key):
                raise PlacementError(f"the pose has the ambiguous key {key}; {remedy_for(key)}")

    def _is_repeated(
        self, fields: Mapping[str, Any], pose: Pose, meaning: Meaning, at_ns: int
    ) -> bool:
        """Note a pose, and return whether its `timestamp`, or a key that may be one, shows it to be a repetition."""
        stamps = {} if meaning.timestamp else ambiguous_timestamps(fields)
        stamps = {key: value for key, value in stamps.items() if not self._config.ignores(key)}
        self._stamp_key = next(iter(self._repetitions.ambiguous(pose, stamps, at_ns)), "")
        is_repeated = self._repetitions.is_repeated(pose, meaning.timestamp, at_ns)
        return is_repeated or bool(self._stamp_key)

    def _check_place(self, pose: Pose) -> None:
        """Raise PlacementError if nobody can stand at a pose, and a command with a safe direction rests on it."""
        (x, y, _), hall = pose, self._hall_of(self._config.frame)
        self.is_off_map = self._has_safe_commands and hall.depth_m(x, y) > 0
        if self.is_off_map:
            raise PlacementError(
                f"the pose ({x:.1f}, {y:.1f}) is inside a solid, or outside the walls; "
                "localise the vehicle, or correct the floor plan"
            )

    def refuse(self, error: PlacementError | PayloadInvalid, at_ns: int) -> None:
        """End the current pose, because the newest reading is none."""
        problem = str(error)
        if isinstance(error, PayloadInvalid):
            problem = f"the pose is invalid: {problem.removeprefix('sensor: ')}"
        own = self.own or OwnPose(self._config.frame, at_ns, (0.0, 0.0, 0.0))
        self.own = own._replace(problem=problem)

    def at(self, at_ns: int) -> Pose | None:
        """Return the pose with which a scan of that time is placed; None if `[floor]` gives the device none.

        Other devices rely on the scan, so a command that accepts an older pose changes nothing here.

        Raises:
            PlacementError: There is no pose near that time.
        """
        if not self._config.pose_reading:
            return self._config.fixed_pose
        if self.own is None or self.problem or self.own.gap_ns(at_ns) > POSE_LIFETIME_NS:
            is_late = self.own is not None and self.own.at_ns - at_ns > HISTORY_NS
            raise PlacementError(LATE_SCAN if is_late and not self.problem else self.why_unknown())
        return self.own.at(at_ns)

    def last_known(self, at_ns: int) -> Pose | None:
        """Return a robot's pose by the last one that was accepted, however old; None if it is not on this floor."""
        return self.own.at(at_ns) if self.own and self._was_known else None

    def why_unknown(self) -> str:
        """Return the cause and the remedy for a robot that has no current pose."""
        name = self._config.pose_reading
        if self.own is None:
            return f'the reading "{name}" with the pose has not arrived yet; publish it with {_REQUIRED_KEYS}'
        if self._repetitions.is_frozen and not self.problem:
            return f'the reading "{name}" repeats a pose with the same timestamp; check the localisation'
        if (key := self._stamp_key) and not self.problem:
            return f"the pose is repeated with the same {key}, which may be its timestamp; {remedy_for(key)}"
        return (
            self.problem
            or f'the pose is too old; publish the reading "{name}" at least once a second'
        )


def _with_non_finite(fields: Mapping[str, Any], payload: bytes) -> Mapping[str, Any]:
    """Return a reading's fields with the non-finite numbers that a refusal must name, and with an infinite age.

    A reading has None in their place.
    """
    if None not in fields.values():
        return fields
    non_finite = {
        key: value
        for key, value in non_finite_fields(payload).items()
        if key in PLACE_KEYS or (key in AGE_KEYS and value == math.inf)
    }
    return {**fields, **non_finite}


def _is_in(frame: str, named: str) -> bool:
    return named in {"", frame, f"/{frame}"}  # ROS 1 writes a slash before the name


def _in_plain_keys(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a pose's fields with its quaternion as a heading, unless it has one. Raises PlacementError."""
    return (
        fields
        if any(fields.get(key) is not None for key in _HEADING_KEYS)
        else with_heading(fields)
    )


def _heading(fields: Mapping[str, Any], *, is_geodetic: bool, has_north: bool) -> float:
    """Return a pose's heading in radians, counter-clockwise from the x axis."""
    heading_keys = [key for key in _HEADING_KEYS if fields.get(key) is not None]
    if len(heading_keys) > 1:  # one of them is enough
        heading_keys = [
            key for key in heading_keys if not is_non_finite(fields[key])
        ] or heading_keys
    has_degrees, has_compass = "heading_deg" in heading_keys, "compass_deg" in heading_keys
    has_only_compass = heading_keys == ["compass_deg"]
    if (is_geodetic and has_compass) or (has_north and has_only_compass):
        return math.radians(90 - _number(fields, "compass_deg") % 360)
    if has_only_compass:
        raise PlacementError(
            "the pose has compass_deg, but the map does not say where north is; if x is east and y north, "
            "give heading_deg = 90 - compass_deg, or write origin = [LAT, LON] in [floor]"
        )
    if is_geodetic and (has_degrees or "heading_rad" not in fields):
        # A receiver's degrees usually count from north, and would be read as counting from east.
        raise PlacementError(
            "the direction of a pose with lat and lon is missing or ambiguous; "
            "give compass_deg, clockwise from north, or heading_rad, counter-clockwise from east"
        )
    if has_degrees:
        return math.radians(_number(fields, "heading_deg") % 360)
    return _number(fields, "heading_rad")


def _number(fields: Mapping[str, Any], name: str) -> float:
    if name not in fields:
        present_keys = ", ".join(map(str, list(fields)[:6]))[:80] or "nothing"
        is_geodetic = "x_m" not in fields and not fields.keys().isdisjoint(("lat", "latitude"))
        required_keys = "lat, lon and compass_deg" if is_geodetic else _REQUIRED_KEYS
        raise PlacementError(f"the pose has {present_keys}; give {required_keys}")
    if is_non_finite(fields[name]):
        raise PlacementError(f"{name} of the pose is {json.dumps(fields[name])}; give a number")
    if not isinstance(fields[name], Real) or isinstance(fields[name], bool):
        raise PlacementError(f"{name} of the pose is {fields[name]!r:.40}; give a number")
    return float(fields[name]) if abs(fields[name]) < sys.float_info.max else math.nan
