"""Draws the installation of a seed: its observers, its robots and their faults."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.former_loop.hall import Mover, draw_hall, draw_movers
from sim.randomness import stream

if TYPE_CHECKING:
    from random import Random

    from flockmq_agent.apps.hall.layout import Box, Pose
    from sim.former_loop.hall import Hall

__all__ = ["FAULTS", "GATEWAY", "Fault", "ObserverPlan", "Plan", "RobotPlan", "draw_plan"]

GATEWAY: Final = "gateway"
"""The device at which remote drives subscribe."""
FLAWS: Final = "ghosts", "gap", "word", "overlook", "hidden"
"""Faults of the installation, which last for the whole run."""
OF_OBSERVERS: Final = "death", "hang", "lag", "stutter", "refused", "partial"
OF_LINKS: Final = "partition", "delay", "loss", "slow", "roam"
OF_ROBOTS: Final = "pose", "model-error", "model-hang", "kill", "stop"
FAULTS: Final = *FLAWS, *OF_OBSERVERS, *OF_LINKS, *OF_ROBOTS


class Fault(NamedTuple):
    """A failure of one device."""

    kind: str
    device: str
    from_s: float
    to_s: float
    severity: float
    """From 0 to 1."""


@dataclass(frozen=True, slots=True)
class ObserverPlan:
    """The observer of a device: on the ceiling if it has a `tile`, on a wall if it has a `pose`, else on a robot."""

    device: str
    is_camera: bool
    period_s: float
    latency_s: float
    noise_m: float
    miss_share: float
    ids: str
    """What a program gives as ids: `none`, `true` ones, or the `index` in its list."""
    kinds: tuple[str, ...]
    word: str
    """The observer's word for a person."""
    is_renamed: bool
    range_m: float
    view_deg: float
    coverage: str
    """`honest`: it states what it sees. `nominal`: a sector, through shelves. `shadowed`: a sector, with `solid`."""
    tile: Box | None = None
    pose: Pose | None = None
    overlooks: str = ""
    """Somebody whom the observer never detects, although it claims their ground."""

    def reports(self, kind: str) -> bool:
        """Return whether the observer detects a kind, and the fleet understands its word for it."""
        return kind in self.kinds and (kind != "person" or self.word == kind or self.is_renamed)


@dataclass(frozen=True, slots=True)
class RobotPlan:
    """A robot that shuttles along a lane."""

    device: str
    control: str
    """`command` at its own device, the same as a `lease` at the gateway, or a pause `rule`."""
    lane_y: float
    start_x: float
    heads_east: bool
    turn_rad_s: float
    pose_period_s: float
    inference_s: float
    kinds: tuple[str, ...]
    rows: int
    view_deg: float
    is_safe: bool
    is_watched: bool
    requires: tuple[str, ...]
    age_max_s: float


class Plan(NamedTuple):
    """Everything that is decided before a run."""

    seed: int
    has_guards: bool
    """False if the devices use only the keys of release 0.5.0."""
    delay_s: float
    """The longest delay of a healthy link."""
    hall: Hall
    movers: list[Mover]
    observers: list[ObserverPlan]
    robots: list[RobotPlan]
    fault_kinds: list[str]
    faults: list[Fault]

    def fault(self, kind: str, device: str, at_s: float) -> Fault | None:
        """Return the fault of a kind that a device has at a time."""
        for each in self.faults:
            if each.kind == kind and each.device == device and each.from_s <= at_s < each.to_s:
                return each
        return None


def draw_plan(seed: int, seconds: float, faults: str) -> Plan:
    """Return the plan of a seed. Leaving out a fault changes nothing else.

    Raises:
        ValueError: A fault is unknown.
    """
    random, kinds = stream(seed, "plan"), _fault_kinds(stream(seed, "faults"), faults)
    hall, has_guards = draw_hall(random), random.random() < 0.7
    delay_s = random.choice((0.002, 0.02, 0.08))
    names = ["robot-1", "robot-2"][: random.choice((1, 2))]
    focus_x = random.choice(
        hall.aisles_x
    )  # most robots head for this aisle, and most faults strike there
    observers = _draw_observers(random, hall, names, has_guards=has_guards)
    robots = [
        _draw_robot(random, name, hall, focus_x, lane_y, observers, delay_s, has_guards=has_guards)
        for name, lane_y in zip(names, hall.lanes_y, strict=False)
    ]
    shrunk, foreign = random.randrange(2), random.randrange(2)
    if "gap" in kinds and (tile := observers[shrunk].tile):
        observers[shrunk] = replace(observers[shrunk], tile=tile._replace(north=2))
    if "word" in kinds:
        detected = random.choice((("person",), observers[foreign].kinds))
        observers[foreign] = replace(
            observers[foreign], word="pedestrian", is_renamed=False, kinds=detected
        )
    if "overlook" in kinds:
        observers[:2] = (replace(each, overlooks="person-0") for each in observers[:2])
    failures = [
        _draw_fault(stream(seed, kind), kind, observers, robots, seconds, focus_x)
        for kind in kinds
        if kind not in FLAWS
    ]
    movers = draw_movers(stream(seed, "movers"), hall, seconds, (focus_x, hall.lanes_y[0]))
    if "hidden" in kinds:
        observers[2:] = (replace(each, overlooks="worker") for each in observers[2:])
        place = focus_x + 0.6, hall.lanes_y[0] - 0.8
        movers.append(Mover("worker", "person", [-1, seconds + 1], [place, place]))
    return Plan(seed, has_guards, delay_s, hall, movers, observers, robots, kinds, failures)


def _fault_kinds(random: Random, faults: str) -> list[str]:
    if faults == "swarm":
        count = random.choice((0, 1, 2, 3, 5))
        chosen = {*random.sample(FAULTS, count), *(["ghosts"] if random.random() < 0.2 else [])}
        if random.random() < 0.25:  # the only camera that sees somebody fails: too rare by chance
            chosen |= {"hidden", random.choice(("death", "hang", "refused", "partition"))}
    else:
        chosen = set(faults.split(",")) - {"none"}
    if unknown := chosen - set(FAULTS):
        raise ValueError(f"unknown fault {min(unknown)!r}; choose from {', '.join(FAULTS)}")
    return [kind for kind in FAULTS if kind in chosen]


def _draw_observers(
    random: Random, hall: Hall, robots: list[str], *, has_guards: bool
) -> list[ObserverPlan]:
    """Return two observers on the ceiling, which together see all ground, and some whose view shelves block."""

    def draw(device: str, *, is_camera: bool, is_honest: bool = False) -> ObserverPlan:
        is_renamed = has_guards and random.random() < 0.2
        stated = "honest", "nominal", "shadowed" if has_guards else "nominal"
        return ObserverPlan(
            device,
            is_camera,
            period_s=1 / random.choice((1, 2, 3, 5, 5, 5, 10, 10) if is_camera else (5, 5, 10)),
            latency_s=random.choice((0.02, 0.06, 0.15) if is_camera else (0.005, 0.03)),
            noise_m=random.choice((0.02, 0.05, 0.1)),
            miss_share=random.choice((0, 0, 0.1, 0.3)),
            ids="none" if is_camera else random.choice(("none", "true", "index")),
            kinds=("person", "forklift", "robot")[: 3 if sees_robots else 2],
            word="pedestrian" if is_renamed else "person",
            is_renamed=is_renamed,
            range_m=random.choice((4, 6, 10)),
            view_deg=random.choice((90, 180, 270)),
            coverage="honest" if is_honest else random.choice(stated),
        )

    sees_robots, walls = random.random() < 0.4, hall.walls
    seam_x, overlap_m = round(walls.east * random.uniform(0.3, 0.7)), random.choice((0, 0.5, 2))
    tiles = walls._replace(east=seam_x + overlap_m), walls._replace(west=seam_x - overlap_m)
    observers = [
        replace(draw(name, is_camera=random.random() < 0.8, is_honest=True), tile=tile)
        for name, tile in zip(("west", "east"), tiles, strict=True)
    ]
    if random.random() < 0.4:
        pose = random.choice(hall.aisles_x), 0.2, round(math.pi / 2 + random.uniform(-0.5, 0.5), 2)
        observers.append(replace(draw("wall", is_camera=True), pose=pose, range_m=10, view_deg=90))
    return observers + [draw(name, is_camera=False) for name in robots if random.random() < 0.7]


def _draw_robot(
    random: Random,
    name: str,
    hall: Hall,
    focus_x: float,
    lane_y: float,
    observers: list[ObserverPlan],
    delay_s: float,
    *,
    has_guards: bool,
) -> RobotPlan:
    control = random.choice(("command", "command", "lease", "rule"))
    is_guarded = has_guards and control != "rule"
    kinds = observers[0].kinds if has_guards else ("person", "forklift")
    is_watched = is_guarded and random.random() < 0.8
    if is_guarded and random.random() < 0.5:
        kinds = "person", "forklift", "robot"  # even if only their poses tell of robots
    pose_period_s = 1 / random.choice((1, 2, 5, 5, 10, 10, 10, 20))
    inference_s = random.choice((0.005, 0.03, 0.06))
    # As the manual advises: the pause between two reports, a scan period, and all delays on the way.
    scan_s = max(0.2 + each.period_s + each.latency_s for each in observers)
    age_max_s = max(scan_s, pose_period_s + 0.1) + 2 * delay_s + 2 * inference_s
    required = random.sample(observers, 0 if is_watched else random.randint(0, 2))
    offset_m = random.choice((-1, 1)) * random.uniform(2, 7)
    return RobotPlan(
        name,
        control,
        lane_y,
        start_x=min(max(focus_x + offset_m, 2), hall.walls.east - 2),
        heads_east=(offset_m < 0) == (random.random() < 0.75),
        turn_rad_s=random.choice((0.8, 1.5)),
        pose_period_s=pose_period_s,
        inference_s=inference_s,
        kinds=("person",) if control == "rule" else kinds,
        rows=random.choice((1, 4)),
        view_deg=random.choice((120, 180, 360)) if is_guarded else 360,
        is_safe=is_guarded and random.random() < 0.85,
        is_watched=is_watched,
        requires=() if control == "rule" else tuple(each.device for each in required),
        age_max_s=math.ceil(age_max_s * 10) / 10,
    )


def _draw_fault(
    random: Random,
    kind: str,
    observers: list[ObserverPlan],
    robots: list[RobotPlan],
    seconds: float,
    focus_x: float,
) -> Fault:
    moving = [each.device for each in robots]
    fixed = [each.device for each in observers if each.device not in moving]
    if kind in OF_OBSERVERS:
        devices = fixed if kind == "death" else [each.device for each in observers]
    else:
        devices = moving if kind in OF_ROBOTS else fixed + moving
    if kind not in OF_ROBOTS and random.random() < 0.4:
        devices = [o.device for o in observers if o.tile and o.tile.west <= focus_x <= o.tile.east]
    from_s = round(random.uniform(0.15, 0.6) * seconds, 2)
    lasts_s = random.choice(
        (0.3, 1.5) if kind in {"kill", "stop"} else (0.7, 2, 4, seconds, seconds)
    )
    if kind == "stutter":  # five lapses take most of a run
        from_s, lasts_s = 1.0, seconds
    return Fault(kind, random.choice(devices), from_s, from_s + lasts_s, random.random())
