"""`[floor]` of device.toml: where this device and its observers are, and the zones that it defines."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta
from msgspec.structs import force_setattr

from flockmq_agent.contract.geodetic import GeoPoint  # noqa: TC001 - msgspec reads it
from flockmq_agent.contract.limits import SENSORS_MAX
from flockmq_agent.contract.payloads.floor import (
    BLIND_SPOTS_MAX,
    DEFAULT_FRAME,
    KINDS_MAX,
    OWN_FRAME,
    POLYGON_POINTS_MAX,
    ZONES_MAX,
    Frame,
    Kind,
    kind_name,
)
from flockmq_agent.contract.typed_names import id_for, normal_text, read_name
from flockmq_agent.core.config.tables.sensors import SENSOR_NAME_PATTERN, SENSOR_NAME_WORDS
from flockmq_agent.core.config.tables.types import ID_WORDS, ConfigTable
from flockmq_agent.world.floor.geometry import flaw_of, opened
from flockmq_broker.api.topics import is_id, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

Points: TypeAlias = tuple[tuple[float, float], ...]
Pose: TypeAlias = tuple[float, float, float]
HEADING_RAD_MAX: Final = 2 * math.tau + 0.01
"""A heading beyond two turns is taken to be in degrees. The sum of two angles stays within them."""
SOLIDS_MAX: Final = 10_000
"""Maximum polygons in `solid`. A large warehouse has about a thousand shelves and pillars."""


class ObserverConfig(ConfigTable, frozen=True):
    """`[floor.observers.NAME]`: one sensor, or one program that publishes scans.

    An observer covers only the ground that `range_m`, `view_deg`, `covers` and its scan's own `covers` all allow.

    Walls and shelves block the view of an observer that has a pose or a `mount`. Give neither to one that sees through
    them, as UWB does. An observer covers nothing if it is over 0.3 m inside a solid or outside of the walls, or with a
    height over 1 m.
    """

    mount: Pose | None = None
    """x, y and heading in radians: relative to the device's `pose`, or on the map if the device has none."""
    range_m: Annotated[float, Meta(gt=0, le=10_000)] | None = None
    """How far the observer detects objects. With `view_deg` it gives the area that the observer covers."""
    view_deg: Annotated[float, Meta(gt=0, le=360)] = 360.0
    """The horizontal angle of view, centred on the observer's heading. Like `range_m`, it needs a pose."""
    height_m: Annotated[float, Meta(gt=0, le=100)] | None = None
    """How high above the ground the observer is. It sees over lower shelves. A calibrated camera knows its height."""
    covers: Points | None = None
    """The polygon on the map that a fixed observer covers."""
    blind: Annotated[tuple[Points, ...], Meta(max_length=BLIND_SPOTS_MAX)] = ()
    """Polygons on the map that the observer cannot see, in addition to the areas behind the floor plan's shelves."""
    kinds: Annotated[tuple[Kind, ...], Meta(max_length=KINDS_MAX)] = ()
    """The classes that the observer detects; default: all. A zone is watched only for these. While the observer
    reports any other class, its view counts as unwatched."""
    error_m: Annotated[float, Meta(ge=0.01, le=10)] = 0.08
    """The standard deviation of a position. With a known pose, 4 % of the distance is added along the line of sight."""
    needs_witness: bool | None = None
    """Whether a detection that two other devices cover counts only once a second observer sees it. Default: for
    cameras."""
    rename: Annotated[dict[Kind, Kind], Meta(max_length=KINDS_MAX)] = msgspec.field(
        default_factory=dict
    )
    """The fleet's names for the observer's class names or numbers, as in `{ pedestrian = "person", 0 = "person" }`."""

    def __post_init__(self) -> None:
        """Accept polygons that repeat their first point."""
        force_setattr(self, "covers", self.covers and opened(self.covers))
        force_setattr(self, "blind", tuple(map(opened, self.blind)))

    @property
    def renames(self) -> dict[str, str]:
        """`rename` with the floor's spelling of each kind."""
        return {kind_name(old): kind_name(new) for old, new in self.rename.items()}


class BodyConfig(ConfigTable, frozen=True):
    """`body` in `[floor]`: makes this device an object at its pose, for all devices but itself."""

    kind: Kind
    """The object's class, spelt as the observers that see it report it."""
    radius_m: Annotated[float, Meta(ge=0.05, le=10)] = 0.4
    """The radius of the device's footprint."""


class PlanConfig(ConfigTable, frozen=True):
    """`[floor.plan]`: a background image that the dashboard draws below the map."""

    file: str
    """A PNG or JPEG file, with north upwards; or the YAML file of a Nav2 map."""
    area: tuple[float, float, float, float] | None = None
    """The minimum x, minimum y, maximum x and maximum y of the image's edges, in metres. A YAML file has its own."""


class FloorConfig(ConfigTable, frozen=True):
    """`[floor]`: puts this device and its observers on the map, where the detections of all devices are fused."""

    frame: Frame = DEFAULT_FRAME
    """The name of the map's coordinate system. Only detections in the same frame are fused."""
    pose: Pose | str | None = None
    """A fixed device's x, y and heading in radians; or the name of the reading in which a robot gives its pose."""
    zones: Annotated[dict[str, Points], Meta(max_length=ZONES_MAX)] = msgspec.field(
        default_factory=dict
    )
    """Polygons by name, in metres. All devices learn them."""
    remember: Annotated[tuple[Kind, ...], Meta(max_length=KINDS_MAX)] = ()
    """Classes of objects that do not move, and that stay on the map after they have left all views. Four detections
    make such a landmark, which robots can claim as a target. It is removed by an agent, when it is carried away, or
    when its place is seen empty for two seconds. Only an observer with a known coverage can see that, and only if its
    own device remembers the class."""
    accelerations_mps2: dict[Kind, Annotated[float, Meta(ge=0.01, le=100)]] = msgspec.field(
        default_factory=dict
    )
    """By class: how much an object's velocity usually changes in a second. Default: 0.5, as for people who walk."""
    extent_m: Annotated[float, Meta(ge=1, le=1e8)] = 1_000.0
    """How far from the origin a position may be. One that is farther away is probably not in metres, and is refused.
    An obstacle that is reported with x and y is kept, and the status shows a warning."""
    observers: Annotated[dict[str, ObserverConfig], Meta(max_length=SENSORS_MAX)] = msgspec.field(
        default_factory=dict
    )
    """By the name of a sensor or of a scan topic. A sensor without a name is `sensor`."""
    plan: PlanConfig | None = None
    """A background image for the map."""
    body: BodyConfig | None = None
    """Makes a robot an object for the other devices. Without it, detections of the robot count like any other."""
    walls: Points | None = None
    """The outer walls, for this device only. The `walls` of the site's floor plan replace them."""
    solid: Annotated[tuple[Points, ...], Meta(max_length=SOLIDS_MAX)] = ()
    """Polygons in which nobody can stand and that block the view, such as shelves, for this device only. The `solid`
    of the site's floor plan replaces them."""
    ambiguous_keys: dict[str, Literal["ignore", "read"]] = msgspec.field(default_factory=dict)
    """The [ambiguous keys](robot-topics.md#ambiguous-keys) of scans and poses that are the program's own data, as in
    `{ age_s = "ignore" }`. Any other such key is a fault. `read` has no effect."""
    origin: GeoPoint | None = None
    """Latitude and longitude of the point (0, 0), in degrees and the same on all devices. x is then east and y north,
    and poses and agents' reports may have `lat` and `lon` in place of x and y. Raise `extent_m` for more than a
    kilometre."""
    needs_scans: bool | None = None
    """Whether only a running observer can show that no object is near. Otherwise a running agent can, too. By default
    this is true with `observers`, and once the device has received a scan. With commands it is always true."""
    drives_sideways: bool = False
    """Whether the robot can move in any direction, whichever way it faces, as a drone or a drifting boat does. Its
    heading is then not compared with its course. A robot that only reverses does not need this key."""

    def __post_init__(self) -> None:
        """Accept polygons that repeat their first point, and expect the scans of listed observers."""
        force_setattr(
            self, "zones", {name: opened(outline) for name, outline in self.zones.items()}
        )
        force_setattr(self, "walls", self.walls and opened(self.walls))
        if self.needs_scans is None:
            force_setattr(self, "needs_scans", bool(self.observers) or None)
        force_setattr(self, "solid", tuple(map(opened, self.solid)))

    @property
    def fixed_pose(self) -> Pose | None:
        """The pose of a device that never moves; None for any other."""
        return None if self.pose is None or isinstance(self.pose, str) else wrapped(self.pose)

    @property
    def pose_reading(self) -> str:
        """The name of the reading with the pose; empty if the device has no pose, or a fixed one."""
        return normal_text(self.pose.rpartition("/")[2]) if isinstance(self.pose, str) else ""

    def ignores(self, key: str) -> bool:
        """Return whether an ambiguous key of a scan or a pose is the program's own data."""
        return self.ambiguous_keys.get(key) == "ignore"

    def pose_topic(self, site: str, device: str) -> str:
        """Return the topic of that reading; empty if there is none."""
        name = self.pose_reading
        return name and topic_names.sensor_topic(site=site, device=device, name=id_for(name))


def floor_problem(floor: FloorConfig | None, device: str) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string."""
    return "" if floor is None else next(filter(None, _problems(floor, device)), "")


def _problems(floor: FloorConfig, device: str) -> Iterator[str]:
    extent_m = floor.extent_m
    if floor.frame == OWN_FRAME:
        yield f'frame in [floor] is "{OWN_FRAME}", which is reserved for positions relative to an observer; rename it'
    if isinstance(floor.pose, str):
        name, path = floor.pose_reading, normal_text(floor.pose).replace("{device}", device)
        if not read_name(name) or path not in {name, f"sensor/{device}/{name}"}:
            yield (
                f'pose in [floor] is "{floor.pose[:64]}"; specify one of this device\'s readings, or write [x, y, '
                "heading]"
            )
    elif floor.pose is not None:
        yield _at("pose in [floor]", _pose_problem(floor.pose, extent_m))
    if floor.body is not None and not floor.pose_reading:
        yield (
            'body in [floor] needs a pose that moves; specify the reading that contains the pose, as in pose = "pose", '
            "or remove body"
        )
    if floor.walls is not None:
        yield _at("walls in [floor]", polygon_problem(floor.walls, extent_m))
    for number, points in enumerate(floor.solid, 1):
        yield _at(f"polygon {number} of solid in [floor]", polygon_problem(points, extent_m))
    for name, points in floor.zones.items():
        if not is_id(name):
            yield f'zones in [floor]: the name "{name[:64]}" must be {ID_WORDS}; rename it'
        yield _at(f"zones.{name} in [floor]", polygon_problem(points, extent_m))
    for name, observer in floor.observers.items():
        yield from _observer_problems(name, observer, extent_m)
    if floor.plan and floor.plan.file.lower().endswith((".yaml", ".yml")) == bool(floor.plan.area):
        yield "[floor.plan] needs either an image with its area, or the YAML file of a Nav2 map without area"
    if floor.plan is not None and floor.plan.area is not None:
        left, bottom, right, top = floor.plan.area
        if not (left < right and bottom < top and math.isfinite(right - left + top - bottom)):
            yield "area in [floor.plan] is empty; write the minimum x, minimum y, maximum x and maximum y"


def _observer_problems(name: str, observer: ObserverConfig, extent_m: float) -> Iterator[str]:
    where = f"[floor.observers.{name[:64]}]"
    if not (name and re.match(SENSOR_NAME_PATTERN, name)):
        yield f"{where}: the name must be that of a sensor or a scan topic, {SENSOR_NAME_WORDS}"
    if observer.mount is not None:
        yield _at(f"mount in {where}", _pose_problem(observer.mount, extent_m))
    if observer.covers is not None:
        yield _at(f"covers in {where}", polygon_problem(observer.covers, extent_m))
    for points in observer.blind:
        yield _at(f"blind in {where}", polygon_problem(points, extent_m))
    renamed: dict[str, str] = {}
    for pair in observer.rename.items():
        old, new = (kind.strip().lower() for kind in pair)
        if not (old and new):
            yield f'rename in {where} has an empty class; write it as in {{ pedestrian = "person" }}'
        if renamed.setdefault(old, new) != new:
            yield f'rename in {where} has "{old}" twice, since case does not matter; remove one'


def _at(where: str, problem: str) -> str:
    return problem and f"{where} {problem}"


def position_problem(x: float, y: float, extent_m: float) -> str:
    """Return why a position cannot be on the floor, as the end of a sentence; empty if it can."""
    if not (math.isfinite(x) and math.isfinite(y)):
        return f"has the position ({x}, {y}); leave out objects whose position is unknown"
    if max(abs(x), abs(y)) > extent_m:
        return (
            f"is at ({x:g}, {y:g}), {math.hypot(x, y) / 1000:.3g} km from the origin; give metres, "
            "or raise extent_m in [floor]"
        )
    return ""


def heading_problem(heading: float, limit_rad: float = HEADING_RAD_MAX) -> str:
    """Return why a number is no heading in radians, as the end of a sentence; empty if it may be one."""
    if not math.isfinite(heading):
        return f"has the heading {heading}; give radians"
    if abs(heading) > limit_rad:
        return f"has the heading {heading:g}, which is more than a full turn; give radians, not degrees, within a turn"
    return ""


def wrapped(pose: Pose) -> Pose:
    """Return a pose with its heading from -π to π."""
    return pose[0], pose[1], math.remainder(pose[2], math.tau)


def _pose_problem(pose: Pose, extent_m: float) -> str:
    x, y, heading = pose
    # Somebody who types a whole number such as 10 means degrees.
    limit_rad = HEADING_RAD_MAX if heading % 1 else math.tau
    return heading_problem(heading, limit_rad) or position_problem(x, y, extent_m)


def polygon_problem(points: Sequence[Any], extent_m: float) -> str:
    """Return why points are no polygon on the floor, as the end of a sentence; empty if they are one."""
    problems = (position_problem(x, y, extent_m) for x, y in points)
    return next(filter(None, problems), "") or flaw_of(points, POLYGON_POINTS_MAX)
