"""Simulates the people, the robots' motion and the sensors, and counts close calls. This module does no I/O.

People never look: where they are depends only on the seed and the time, so two runs with one seed have the same people.
A robot follows its lane at the commanded speed, as far as its drive and brakes allow. It knows nothing about people.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq.cli.apps.hall.layout import (
    CAMERAS,
    DEVICES,
    LANE_ENDS_M,
    LANES,
    WALKWAY,
    Box,
)
from flockmq.cli.apps.hall.sight import View
from flockmq_agent.world.floor.geometry import to_pose

if TYPE_CHECKING:
    from flockmq.cli.apps.hall.layout import Point, Pose

PEOPLE: Final = 6
WALKING_MPS: Final = (1.1, 1.5)
KEEP_RIGHT_M: Final = 0.3
"""How far people walk from the middle of the walkway, so that those who meet pass each other."""
ACCELERATION_MPS2: Final = 0.8
"""How sharply a robot speeds up and brakes without shedding its load. From 1.5 m/s it stops within 1.4 m."""
TURN_RAD_PER_S: Final = 2.0
STARTS: Final = {"robot-1": (2.0, 0.0), "robot-2": (28.0, math.pi), "robot-3": (13.0, 0.0)}
"""The x and the heading with which each robot starts."""
CLOSE_M: Final = 1.0
CLOSE_MPS: Final = 0.5
"""A close call is a person within CLOSE_M ahead of a robot's centre while it is faster than this."""
NEAR_M: Final = 6.0
"""People who are further from a robot do not make any version of the model brake hard."""
REMEMBERED_S: Final = 1.0
"""How long a robot may still know a person whom its own sensor has lost. The tracker keeps a track for 0.8 s."""


class SensorKind(NamedTuple):
    """The properties of a simulated sensor."""

    range_m: float
    angle_rad: float
    error_m: float
    """The standard deviation of a position along each axis."""
    miss_rate: float
    """The fraction of scans that miss a person in plain view."""


LIDAR: Final = SensorKind(8.0, math.radians(270), 0.05, 0.05)
CAMERA: Final = SensorKind(19.0, math.radians(120), 0.1, 0.1)


class Person(NamedTuple):
    """Somebody who walks around the middle block of shelves."""

    start_m: float
    """The distance along the round at time 0, counter-clockwise from its south-west corner."""
    speed_mps: float
    """Negative for clockwise."""

    def position(self, time_s: float) -> Point:
        """Return where the person is."""
        out_m = math.copysign(KEEP_RIGHT_M, self.speed_mps)
        west, south, east, north = WALKWAY
        corners = Box(west - out_m, south - out_m, east + out_m, north + out_m).corners
        sides = list(zip(corners, (*corners[1:], corners[0]), strict=True))
        walked_m = (self.start_m + self.speed_mps * time_s) % sum(math.dist(*s) for s in sides)
        for start, end in sides:
            fraction = walked_m / math.dist(start, end)
            if fraction <= 1:
                return start[0] + fraction * (end[0] - start[0]), start[1] + fraction * (
                    end[1] - start[1]
                )
            walked_m -= math.dist(start, end)
        return corners[0]


FIRST_PERSON: Final = Person(4.6, -1.3)
"""A person who, with every seed, steps into the lane of robot-1 just as the robot would pass at full speed."""


@dataclass(slots=True)
class Robot:
    """A robot that shuttles along its lane, and turns on the spot at both ends."""

    x_m: float
    y_m: float
    heading_rad: float
    command_mps: float = 0.0
    """The speed that the drive has last been told."""
    speed_mps: float = 0.0
    driven_m: float = 0.0
    _turn_rad: float = 0.0
    """The angle by which the robot still has to turn."""

    @property
    def pose(self) -> Pose:
        """The robot's x, y and heading."""
        return self.x_m, self.y_m, self.heading_rad

    def advance(self, step_s: float) -> None:
        """Drive or turn for a short time."""
        if self._turn_rad:
            turned = min(self._turn_rad, TURN_RAD_PER_S * step_s)
            self._turn_rad -= turned
            self.heading_rad = math.remainder(self.heading_rad + turned, math.tau)
            return
        direction = round(math.cos(self.heading_rad))
        left_m = abs(LANE_ENDS_M[direction > 0] - self.x_m)
        wanted_mps = min(self.command_mps, math.sqrt(2 * ACCELERATION_MPS2 * left_m))
        change_mps = ACCELERATION_MPS2 * step_s
        self.speed_mps += max(-change_mps, min(change_mps, wanted_mps - self.speed_mps))
        moved_m = min(self.speed_mps * step_s, left_m)
        self.x_m += direction * moved_m
        self.driven_m += moved_m
        if moved_m == left_m:
            self.speed_mps, self._turn_rad = 0.0, math.pi


class Hall:
    """The true state of the hall.

    Args:
        seed: Decides where people start, how fast they walk, and the sensors' errors.
    """

    def __init__(self, seed: int) -> None:
        random = Random(seed)  # noqa: S311 - simulated values are no secrets
        round_m = 2 * (WALKWAY.east - WALKWAY.west + WALKWAY.north - WALKWAY.south)
        self._people = [FIRST_PERSON] + [
            Person(random.uniform(0, round_m), random.uniform(*WALKING_MPS) * (-1) ** number)
            for number in range(PEOPLE - 1)
        ]
        self._noise = {name: Random(f"{seed} {name}") for name in DEVICES}  # noqa: S311 - simulated values are no secrets
        self.robots = {name: Robot(x, LANES[name], to) for name, (x, to) in STARTS.items()}
        self.time_s = 0.0
        self.people = [person.position(0) for person in self._people]
        """Where each person is."""
        self.detected: dict[str, dict[int, Point]] = {name: {} for name in DEVICES}
        """By device and person: the true positions of those whom the device's last scan has."""
        self.close_calls = 0
        self._close: set[tuple[str, int]] = set()
        """The robots and people whose close call has been counted, until they have parted."""
        self._seen_s: dict[tuple[str, int], float] = {}
        """By robot and person: when the person was last in the robot's own view."""

    def advance(self, step_s: float) -> None:
        """Let a short time pass."""
        self.time_s += step_s
        self.people = [person.position(self.time_s) for person in self._people]
        for name, robot in self.robots.items():
            robot.advance(step_s)
            for number, position in enumerate(self.people):
                ahead, left = to_pose(robot.pose, *position)
                if math.hypot(ahead, left) > CLOSE_M:
                    self._close.discard((name, number))
                elif (
                    ahead > 0 and robot.speed_mps > CLOSE_MPS and (name, number) not in self._close
                ):
                    self._close.add((name, number))
                    self.close_calls += 1
                if self.view(name).sees(position):
                    self._seen_s[name, number] = self.time_s

    def view(self, device: str) -> View:
        """Return the present field of view of a device's sensor."""
        if device in CAMERAS:
            return View(CAMERAS[device], CAMERA.range_m, CAMERA.angle_rad)
        return View(self.robots[device].pose, LIDAR.range_m, LIDAR.angle_rad)

    def scan(self, device: str) -> dict[str, Any]:
        """Return what a device's sensor measures now, as the payload of `local/flockmq/scan/{name}`."""
        view, noise = self.view(device), self._noise[device]
        kind = CAMERA if device in CAMERAS else LIDAR
        objects = []
        self.detected[device] = {}
        for number, position in enumerate(self.people):
            if view.sees(position) and noise.random() >= kind.miss_rate:
                self.detected[device][number] = position
                x, y = (round(noise.gauss(coordinate, kind.error_m), 2) for coordinate in position)
                objects.append({"kind": "person", "x": x, "y": y, "error_m": kind.error_m})
        return {"objects": objects}

    def hidden_witness(self, robot: str) -> str | None:
        """Return a device that sees a person near and ahead of a robot, if the robot itself has seen nobody there."""
        pose, witness = self.robots[robot].pose, None
        for number, position in enumerate(self.people):
            ahead, left = to_pose(pose, *position)
            if ahead > -CLOSE_M and math.hypot(ahead, left) < NEAR_M:
                if self.time_s - self._seen_s.get((robot, number), -math.inf) < REMEMBERED_S:
                    return None
                witness = next((d for d in DEVICES if self.view(d).sees(position)), witness)
        return witness
