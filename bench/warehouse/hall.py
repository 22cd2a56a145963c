"""The ground truth of a warehouse, which grows at a constant density.

Each observer brings 200 m², two people and ten pallets, so 100 observers are a hall of 200 x 100 m. Seven in ten are
cameras, which see the people in 20 x 20 m. The others are robots, which drive at 1 m/s and see people and pallets
within 8 m. Each person is replaced after a minute. `ROBOT` turns on the spot in the middle, below `CAMERA`.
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
FRAME: Final = "map"
LIDAR_M: Final = 8
CAMERA_M: Final = 10
CLEAR_M: Final = 2.5
"""People walk around the middle at this distance, so that only the probe comes nearer to `ROBOT`."""
NOISE_M: Final = 0.05
COVARIANCE: Final = (0.02, 0.0, 0.02)
SENSOR_TTL_MS: Final = 10_000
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
    """A hall with `size` observers, each of which scans `scans_per_s` times a second. Places are complex numbers."""

    def __init__(self, size: int, scans_per_s: int = 10) -> None:
        self.size, self.scans_per_s = size, scans_per_s
        self._random = random = np.random.default_rng(size)
        robots = round(0.3 * size)
        self.homes = {
            f"{kind}-{number}": complex(home)
            for kind, count in (("robot", robots), ("camera", size - robots))
            for number, home in enumerate(self._spread(count, 0.5))
        }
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
        people = self._centres + self._radii_m * np.exp(1j * angles)
        people *= np.maximum(CLEAR_M / abs(people), 1)
        at, heading, found = self.homes[name], 0.0, []
        if is_robot(name):
            turn = at_s / 6 + at.real
            at += 0 if name == ROBOT else 6 * complex(math.cos(turn), math.sin(turn))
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
        noisy = self._random.normal
        seen = [
            (key, kind, noisy(xy.real, NOISE_M), noisy(xy.imag, NOISE_M)) for key, kind, xy in found
        ]
        return Scan((round(at.real, 2), round(at.imag, 2), round(heading, 3)), outline, seen)

    def _spread(self, count: int, shift: float) -> NDArray[np.complex128]:
        """Return evenly spread places, from the low-discrepancy sequence R2."""
        x, y = ((np.arange(count) * step + shift) % 1 - 0.5 for step in (0.7549, 0.5698))
        return np.asarray((20 * x + 10j * y) * math.sqrt(self.size), np.complex128)


def is_robot(name: str) -> bool:
    """Return whether an observer is a robot."""
    return name.startswith("robot")


def pallet_id(number: int) -> str:
    """Return the object id of a pallet."""
    return f"1-q{number:05}"


def square(middle: complex, half_m: float) -> Polygon:
    """Return a square along the axes."""
    corners = (middle + half_m * each for each in (-1 - 1j, 1 - 1j, 1 + 1j, -1 + 1j))
    return tuple((round(each.real, 2), round(each.imag, 2)) for each in corners)
