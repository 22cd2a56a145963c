"""Draws the installation of a seed: its observers, its robots and their faults."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.loop.hall import draw_hall, draw_lane_worker, draw_passer_by, draw_route
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

    from sim.driving.geometry import Box
    from sim.loop.hall import Hall
    from sim.loop.motion import Circuit, Mover

__all__ = ["FAULTS", "GATEWAY", "Fault", "ObserverPlan", "Plan", "RobotPlan", "draw_plan"]

GATEWAY: Final = "gateway"
"""The device at which remote drives subscribe."""
FLAWS: Final = "ghosts", "misses", "word", "overlook", "hidden", "dead-spot"
"""Faults of the installation, which last for the whole run."""
OF_OBSERVERS: Final = "death", "hang", "lag", "stutter", "refused", "partial"
OF_LINKS: Final = "partition", "delay", "loss", "slow", "roam"
OF_ROBOTS: Final = "pose", "lost-pose", "wrong-pose", "off-map", "kill", "stop", "release"
FAULTS: Final = *FLAWS, *OF_OBSERVERS, *OF_LINKS, *OF_ROBOTS
NEED_A_CEILING: Final = {"word", "overlook", "hidden", "death"}
LASTS_S: Final = {
    "wrong-pose": (0.2, 0.5, 1.0),
    "kill": (0.3, 1.5, 5, 30),
    "stop": (0.3, 1.5, 5),
    "release": (0,),
}
"""How long a fault may last, unless it is one of `USUALLY_LASTS_S`."""
USUALLY_LASTS_S: Final = 0.7, 2, 4, 10, 30
SCANNERS: Final = (
    (8, 360, 0.0), (8, 360, 0.0), (8, 360, 0.0), (8, 270, 0.0), (6, 180, 0.0), (5, 120, 0.0),
    (8, 270, 0.4), (6, 180, 0.4), (5, 120, 0.4),
)  # fmt: skip
"""The range, the angle of view and the mount of robots' scanners: at the centre, or at the bumper."""
KINDS: Final = "person", "forklift", "robot"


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
    """The observer of a device: on the ceiling if it has a `tile`, else on a robot."""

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
    tile: Box | None = None
    range_m: float = 0.0
    view_deg: float = 360.0
    ahead_m: float = 0.0
    """How far ahead of its robot's centre a scanner is mounted."""
    overlooks: str = ""
    """Somebody whom the observer never detects, although it claims their ground."""


@dataclass(frozen=True, slots=True)
class RobotPlan:
    """A robot with the recommended file."""

    device: str
    route: Circuit
    start_m: float
    pose_period_s: float
    needed_age_s: float
    """The least `age_max_ms` that the manual advises for its sources, in seconds."""
    is_remote: bool
    """Whether the drive subscribes at the gateway, and not at the robot's own device."""
    zone: Box | None
    """A second command stops the robot while a person is in here."""


class Plan(NamedTuple):
    """Everything that is decided before a run."""

    seed: int
    delay_s: float
    """The longest delay of a healthy link."""
    hall: Hall
    movers: list[Mover]
    observers: list[ObserverPlan]
    robots: list[RobotPlan]
    fault_kinds: list[str]
    faults: dict[tuple[str, str], list[Fault]]
    """By kind and device."""
    dead_spot: Box | None

    def fault(self, kind: str, device: str, at_s: float) -> Fault | None:
        """Return the fault of a kind that a device has at a time."""
        for each in self.faults.get((kind, device), ()):
            if each.from_s <= at_s < each.to_s:
                return each
        return None


def draw_plan(seed: int, seconds: float, faults: str) -> Plan:
    """Return the plan of a seed. A shorter run has the same beginning.

    Raises:
        ValueError: A fault is unknown.
    """
    random, kinds = stream(seed, "plan"), _fault_kinds(stream(seed, "faults"), faults)
    hall, delay_s = draw_hall(random), random.choice((0.002, 0.02, 0.08))
    names = [f"r{number + 1}" for number in range(random.choice((1, 1, 2, 2, 3)))]
    observers = _draw_observers(random, hall, names, kinds)
    robots: list[RobotPlan] = []
    for name in names:
        robots.append(_draw_robot(random, name, hall, observers, delay_s, robots))
    movers = [draw_lane_worker(stream(seed, "worker"), "person-0", robots[0].route, seconds)]
    for number in range(1, random.choice((1, 2, 2, 3, 4))):
        kind = "forklift" if random.random() < 0.2 else "person"
        name = f"{kind}-{number}"
        movers.append(draw_passer_by(stream(seed, name), hall, name, kind, seconds))
    dead_spot = hall.draw_junction(random, random.uniform(2, 7)) if "dead-spot" in kinds else None
    failures: dict[tuple[str, str], list[Fault]] = {}
    for kind in kinds:
        for each in _draw_faults(stream(seed, kind), kind, observers, names, seconds):
            failures.setdefault((kind, each.device), []).append(each)
    observers = [_with_flaws(each, kinds) for each in observers]
    return Plan(seed, delay_s, hall, movers, observers, robots, kinds, failures, dead_spot)


def _fault_kinds(random: Random, faults: str) -> list[str]:
    if faults == "swarm":
        chosen = set(random.sample(FAULTS, random.choice((0, 1, 2, 3, 5))))
        chosen |= {kind for kind in ("ghosts", "misses") if random.random() < 0.25}
        if random.random() < 0.25:  # the only observer that sees somebody is lost: rare by chance
            chosen |= {"hidden", random.choice(("death", "hang", "partition", "dead-spot"))}
    else:
        chosen = set(faults.split(",")) - {"none"}
    if unknown := chosen - set(FAULTS):
        raise ValueError(f"unknown fault {min(unknown)!r}; choose from {', '.join(FAULTS)}")
    return [kind for kind in FAULTS if kind in chosen]


def _draw_observers(
    random: Random, hall: Hall, robots: list[str], faults: list[str]
) -> list[ObserverPlan]:
    """Return observers on the ceiling for all ground, a part or none, and the robots' scanners."""
    kinds = KINDS[: random.choice((2, 2, 3))]

    def draw(device: str, *, is_camera: bool) -> ObserverPlan:
        is_renamed = random.random() < 0.2
        return ObserverPlan(
            device,
            is_camera,
            period_s=1 / random.choice((1, 2, 3, 5, 5, 5, 6, 10) if is_camera else (5, 5, 5, 10)),
            latency_s=random.choice((0.02, 0.06, 0.15, 0.3) if is_camera else (0.005, 0.03)),
            noise_m=random.choice((0.02, 0.05, 0.1)),
            miss_share=random.choice((0, 0, 0.1, 0.3)),
            ids="none" if is_camera else random.choice(("none", "true", "index")),
            kinds=kinds,
            word="pedestrian" if is_renamed else "person",
            is_renamed=is_renamed,
        )

    walls = hall.walls
    seam_x, overlap_m = round(walls.east * random.uniform(0.3, 0.7)), random.choice((0, 0.5, 2))
    tiles = {
        "west": walls._replace(east=seam_x + overlap_m),
        "east": walls._replace(west=seam_x - overlap_m),
    }
    layouts = (("west", "east"), ("west",), ())[: 2 if NEED_A_CEILING & {*faults} else 3]
    ceiling = [
        replace(draw(name, is_camera=random.random() < 0.8), tile=tiles[name])
        for name in random.choice(layouts)
    ]
    # As the manual demands, some sensor detects robots wherever two can meet.
    needs_scanner = len(ceiling) < len(tiles) or (len(robots) > 1 and kinds != KINDS)
    return ceiling + [
        replace(
            draw(name, is_camera=False),
            kinds=KINDS,
            range_m=range_m,
            view_deg=view_deg,
            ahead_m=ahead_m,
        )
        for name in robots
        for range_m, view_deg, ahead_m in [random.choice(SCANNERS)]
        if needs_scanner or random.random() < 0.5
    ]


def _with_flaws(observer: ObserverPlan, kinds: list[str]) -> ObserverPlan:
    if ("overlook" if observer.tile else "hidden") in kinds:
        observer = replace(observer, overlooks="person-0")
    if "word" in kinds and observer.device == "west":
        observer = replace(observer, word="pedestrian", is_renamed=False)
    return observer


def _draw_robot(
    random: Random,
    name: str,
    hall: Hall,
    observers: list[ObserverPlan],
    delay_s: float,
    others: list[RobotPlan],
) -> RobotPlan:
    route, start_m = draw_route(random, hall), random.uniform(0, 100)
    while any(
        math.dist(route.pose(start_m)[:2], each.route.pose(each.start_m)[:2]) < 2 for each in others
    ):
        route, start_m = draw_route(random, hall), random.uniform(0, 100)
    pose_period_s = 1 / random.choice((2, 5, 5, 5, 10, 10))
    # As the manual advises: the pause between two reports, a scan period, and all delays on the way.
    scan_s = max(0.2 + each.period_s + each.latency_s for each in observers)
    age_s = math.ceil((max(scan_s, pose_period_s + 0.1) + 2 * delay_s) * 10) / 10
    is_remote, zone = random.random() < 0.15, hall.draw_junction(random, 1.0)
    is_watched = any(each.tile and all(map(each.tile.contains, zone.corners)) for each in observers)
    has_zone = random.random() < 0.3 and is_watched and not is_remote
    return RobotPlan(
        name, route, start_m, pose_period_s, age_s, is_remote, zone if has_zone else None
    )


def _draw_faults(
    random: Random, kind: str, observers: list[ObserverPlan], robots: list[str], seconds: float
) -> Iterator[Fault]:
    """Yield the episodes of one kind of fault: about two in a minute."""
    fixed = [each.device for each in observers if each.tile]
    if kind in OF_OBSERVERS:
        devices = fixed if kind == "death" else [each.device for each in observers]
    else:
        devices = robots if kind in OF_ROBOTS else fixed + robots
    to_s = 0.0
    while devices and kind not in FLAWS and (from_s := to_s + random.uniform(4, 35)) < seconds:
        to_s = from_s + random.choice(LASTS_S.get(kind, USUALLY_LASTS_S))
        yield Fault(kind, random.choice(devices), from_s, to_s, random.random())
