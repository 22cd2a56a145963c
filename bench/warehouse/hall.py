"""The ground truth of a warehouse, which grows at a constant density.

Each observer brings 200 m², two people and ten pallets, so 100 observers are a hall of 200 x 100 m. Seven in ten are
cameras, which see the people in 20 x 20 m. The others are robots, which drive at 1 m/s and see people and pallets
within 8 m. Each person is replaced after a minute. `ROBOT` turns on the spot in the middle, below `CAMERA`.

In a hall with shelves, everybody moves along the aisles. The shelves hide nobody from the observers.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from flockmq_agent.contract.payloads.floor import Polygon, Pose

ROBOT: Final = "robot-0"
CAMERA: Final = "camera-0"
PROBE: Final = "probe"
"""A further camera in the middle. In each scan it sees somebody new, who is nearer to `ROBOT` than anybody before."""
SCANS_PER_S: Final = 10
FRAME: Final = "map"
LIDAR_M: Final = 8
CAMERA_M: Final = 10
CLEAR_M: Final = 2.5
"""People walk around the middle at this distance, so that only the probe comes nearer to `ROBOT`."""
NOISE_M: Final = 0.05
COVARIANCE: Final = (0.02, 0.0, 0.02)
SENSOR_TTL_MS: Final = 10_000
AISLES_M: Final = 4
"""The distance between the middles of two aisles."""
SHELF_M: Final = (6, 1.2)
SHELVES_CLEAR_M: Final = 7
"""No shelf has its middle this near to `ROBOT`, so the ground that it must watch is in its view."""
_CIRCLE: Final = LIDAR_M * np.exp(1j * np.linspace(0, math.tau, 24, endpoint=False))


class Scan(NamedTuple):
    """What an observer sees at one moment."""

    pose: Pose
    outline: Polygon
    seen: list[tuple[str, str, float, float]]
    """The id, kind, x and y of each object."""

    @property
    def pose_reading(self) -> dict[str, float]:
        """The pose as a robot publishes it."""
        return dict(zip(("x_m", "y_m", "heading_rad"), self.pose, strict=True))


class Hall:
    """A hall with `size` observers. Places are complex numbers."""

    def __init__(self, size: int, *, has_shelves: bool = False) -> None:
        self.size, self.has_shelves = size, has_shelves
        random = np.random.default_rng(size)
        robots = round(0.3 * size)
        self.homes = {
            f"{kind}-{number}": complex(home)
            for kind, count in (("robot", robots), ("camera", size - robots))
            for number, home in enumerate(self._spread(count, 0.5))
        }
        self._noises = {name: np.random.default_rng(n) for n, name in enumerate(self.homes)}
        self.zones = {name: square(home, 2) for name, home in list(self.homes.items())[4::5]}
        """By device: the zone that it defines, and that has its name."""
        self.zones[ROBOT] = square(3 + 3j, 1)
        self.pallets, self._centres = self._spread(10 * size, 0.1), self._spread(2 * size, 0.3)
        self._radii_m, self._phases_s = (
            random.uniform(3, 8, 2 * size),
            random.uniform(0, 60, 2 * size),
        )

    def scan(self, name: str, at_s: float) -> Scan:
        """Return an observer's scan."""
        lives = (at_s + self._phases_s) // 60
        angles = 1.2 * at_s / self._radii_m + self._phases_s + 2 * lives
        ways = self._radii_m * np.exp(1j * angles)
        people = self._centres + (ways.real if self.has_shelves else ways)
        people *= np.maximum(CLEAR_M / abs(people), 1)
        at, heading, found = self.homes[name], 0.0, []
        if is_robot(name):
            turn = at_s / 6 + at.real
            if name != ROBOT:
                at += 6 * complex(math.cos(turn), 0 if self.has_shelves else math.sin(turn))
            heading = math.remainder(turn + math.pi / 2, math.tau)
            outline = tuple((each.real, each.imag) for each in (at + _CIRCLE).round(2).tolist())
            visible = abs(people - at) < LIDAR_M
            pallets = np.flatnonzero(abs(self.pallets - at) < LIDAR_M).tolist()
            found = [(pallet_id(each), "pallet", self.pallets[each]) for each in pallets]
        else:
            outline = square(at, CAMERA_M)
            visible = np.maximum(abs(people.real - at.real), abs(people.imag - at.imag)) < CAMERA_M
        found += [
            (f"{lives[each] + 2:.0f}-p{each * 7919 % 99991:05}", "person", people[each])
            for each in np.flatnonzero(visible).tolist()
        ]
        noisy = self._noises[name].normal
        seen = [
            (key, kind, noisy(xy.real, NOISE_M), noisy(xy.imag, NOISE_M)) for key, kind, xy in found
        ]
        return Scan((round(at.real, 2), round(at.imag, 2), round(heading, 3)), outline, seen)

    def shelves(self) -> list[Polygon]:
        """Return the outlines of the shelves, which stand in rows between the aisles."""
        (length_m, depth_m), side = SHELF_M, math.sqrt(self.size)
        columns, rows = int(10 * side / (length_m + 2)), int(5 * side / AISLES_M)
        middles = (
            complex((length_m + 2) * column, AISLES_M * (row + 0.5))
            for column in range(-columns, columns + 1)
            for row in range(-rows, rows)
        )
        return [
            rectangle(each, length_m / 2, depth_m / 2)
            for each in middles
            if abs(each) > SHELVES_CLEAR_M
        ]

    def _spread(self, count: int, shift: float) -> NDArray[np.complex128]:
        """Return evenly spread places, from the low-discrepancy sequence R2."""
        x, y = ((np.arange(count) * step + shift) % 1 - 0.5 for step in (0.7549, 0.5698))
        x, y = 20 * x * math.sqrt(self.size), 10 * y * math.sqrt(self.size)
        if self.has_shelves:
            y = AISLES_M * np.round(y / AISLES_M)
        return np.asarray(x + 1j * y, np.complex128)


def is_robot(name: str) -> bool:
    """Return whether an observer is a robot."""
    return name.startswith("robot")


def pallet_id(number: int) -> str:
    """Return the object id of a pallet."""
    return f"1-q{number:05}"


def square(middle: complex, half_m: float) -> Polygon:
    """Return a square along the axes."""
    return rectangle(middle, half_m, half_m)


def rectangle(middle: complex, half_x_m: float, half_y_m: float) -> Polygon:
    """Return a rectangle along the axes."""
    return tuple(
        (round(middle.real + x * half_x_m, 2), round(middle.imag + y * half_y_m, 2))
        for x, y in ((-1, -1), (1, -1), (1, 1), (-1, 1))
    )
