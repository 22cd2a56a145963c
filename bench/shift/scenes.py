"""The scenes of `shift`: their people, their sensors, and the routes of their robots."""

from __future__ import annotations

import math
from collections import defaultdict
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.common.processes import BenchFailed
from bench.shift.camera import Footage, feet
from bench.shift.people import People
from bench.tracking.floor_recording import read_recording, read_rows
from sim.driving.geometry import Box
from sim.loop.motion import Circuit
from sim.loop.robot_file import SCANNER, robot_file

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path
    from random import Random

    from bench.tracking.floor_recording import Row
    from sim.driving.geometry import Point, Pose

__all__ = ["SCENES", "Scene", "SceneRobot"]

AISLES_S: Final = 3_600
FORUM_FRAMES_PER_S: Final = 9
FORUM_PIXEL_M: Final = 0.0247
FORUM_SMOOTHED: Final = 3
"""The ceiling tracker's positions jitter, so the truth is their mean over so many frames before and after."""
PETS_FRAMES_PER_S: Final = 7
PETS_PIXELS: Final = 768, 576


class SceneRobot(NamedTuple):
    """A robot with its device.toml. It has a scanner if the file has one."""

    tables: dict[str, Any]
    route: Callable[[float], Pose]
    start_m: float = 0.0


class Scene(NamedTuple):
    """One row of the benchmark."""

    seconds: float
    """The usual length of a run."""
    people: People
    robots: Sequence[SceneRobot]
    cameras: Mapping[str, Footage]


def aisles(_data: Path | None, random: Random) -> Scene:
    """Return long shelves, which hide four pickers in the aisles beside the robot's. Only its scanner observes."""
    rows: list[Row] = []
    for number, aisle_y in enumerate((1, 9, 9, 17)):
        at_s, x = -1.0, random.uniform(4, 26)
        while at_s < AISLES_S:
            y, to_x = aisle_y + random.choice((-0.6, 0.6)), random.uniform(2, 28)
            picked_s = at_s + random.uniform(5, 20)
            rows += (at_s, str(number), (x, y)), (picked_s, str(number), (x, y))
            at_s, x = picked_s + abs(to_x - x) / 1.2 + 1, to_x
    tables = robot_file("r1", Box(-3, -2, 33, 19), [Box(3, y, 27, y + 2) for y in (2, 6, 10, 14)])
    return Scene(200, People(rows), [SceneRobot(tables, Circuit((15, 9, 0), 32, 8, 4).pose)], {})


def forum(data: Path | None, _random: Random) -> Scene:
    """Return the paths of the Edinburgh Informatics Forum, and a robot whose only sensor has 120 degrees and 5 m."""
    paths: defaultdict[str, list[dict[str, str]]] = defaultdict(list)
    for row in read_rows(_find(data, "forum.csv.gz")):
        paths[row["id"]].append(row)
    rows: list[Row] = []
    for name, path in paths.items():
        for index, row in enumerate(path):
            reach = min(index, len(path) - 1 - index, FORUM_SMOOTHED)
            near = path[index - reach : index + reach + 1]
            x, y = (fmean(int(each[axis]) for each in near) * FORUM_PIXEL_M for axis in "xy")
            rows.append((int(row["frame"]) / FORUM_FRAMES_PER_S, name, (x, y)))
    tables = robot_file("r1", Box(0, 0, 15.8, 11.9))
    tables["floor"]["observers"][SCANNER] |= {"range_m": 5, "view_deg": 120}
    robot = SceneRobot(tables, Circuit((7.9, 5.9, 0), 10, 5, 2.5).pose)
    return Scene(1_800, People(rows), [robot], {})


def cmc1(data: Path | None, _random: Random) -> Scene:
    """Return the room of Curtin Multi-Camera with its four cameras.

    People at the door are not labelled. So the robots drive three metres away from it, and are then set back.
    """
    recording = read_recording(_find(data, "cmc1"))
    area, people = Box(*recording.area), People(recording.truth)
    cameras = {
        name: Footage(
            [(scan.time_s, scan.found) for scan in recording.scans[name]],
            [(*pair["picture"], *pair["floor"]) for pair in each["pairs"]],
            each["size"][0] / each["size"][1],
            0.9,  # Faster R-CNN's scores are higher than those of small models
            partial(_by_homography, each["picture_to_floor"]),
            area,
        )
        for name, each in recording.calibrations.items()
    }
    robots = [
        SceneRobot(_probe(number, area), partial(_lane, 0.7 + number), 11.6 * number)
        for number in range(3)
    ]
    return Scene(people.end_s, people, robots, cameras)


def pets(data: Path | None, _random: Random) -> Scene:
    """Return PETS 2009 S2L1, with what MobileNet-SSD finds in its first view."""
    labels = read_rows(_find(data, "pets_truth.csv"))
    people = People(
        (int(row["frame"]) / PETS_FRAMES_PER_S, row["id"], _pets_floor(*feet(row)))
        for row in labels
    )
    found: dict[int, list[dict[str, str]]] = {int(row["frame"]): [] for row in labels}
    for row in read_rows(_find(data, "pets_ssd.csv")):
        found.setdefault(int(row["frame"]), []).append(row)
    points = (0.1, 0.9), (0.9, 0.9), (0.9, 0.3), (0.1, 0.35), (0.5, 0.55), (0.55, 0.28), (0.3, 0.7)
    ground = Box(-40, -40, 40, 40)
    footage = Footage(
        [(frame / PETS_FRAMES_PER_S, rows) for frame, rows in sorted(found.items())],
        [(*point, *_pets_floor(*point)) for point in points],
        PETS_PIXELS[0] / PETS_PIXELS[1],
        0.5,
        _pets_floor,
        ground,
    )
    route = Circuit((*_pets_floor(0.52, 0.48), 0.5), 9, 3, 1.5).pose
    robots = [SceneRobot(_probe(number, ground), route, 7 * number) for number in range(3)]
    return Scene(people.end_s, people, robots, {"c1": footage})


SCENES: Final = {"aisles": aisles, "cmc1": cmc1, "forum": forum, "pets": pets}


def _probe(number: int, walls: Box) -> dict[str, Any]:
    """Return the file of a robot without scanner and body. Several sample a short recording, and never meet."""
    tables = robot_file(f"r{number + 1}", walls)
    del tables["floor"]["observers"], tables["floor"]["body"]
    tables["command"][0]["watched"]["kinds"].remove("robot")
    return tables


def _lane(y: float, way_m: float) -> Pose:
    return 2.5 + way_m % 3, y, 0.0


def _by_homography(matrix: Sequence[Sequence[float]], u: float, v: float) -> Point:
    x, y, scale = (row[0] * u + row[1] * v + row[2] for row in matrix)
    return x / scale, y / scale


def _pets_floor(u: float, v: float) -> Point:
    """Return where a point of the picture is on the floor, by the published Tsai calibration of the first view."""
    x = (u * PETS_PIXELS[0] - 324.22149) * 5.1273271e-3 / 1.0937855
    y = (v * PETS_PIXELS[1] - 282.5665) * 4.65e-3
    undistort = 1 + 5.1113044e-3 * (x * x + y * y)
    (sin_a, cos_a), (sin_b, cos_b), (sin_c, cos_c) = (
        (math.sin(angle), math.cos(angle)) for angle in (2.0405459, -0.893377, -0.4305612)
    )
    rotation = (
        (cos_b * cos_c, cos_b * sin_c, -sin_b),
        (cos_c * sin_a * sin_b - cos_a * sin_c, sin_a * sin_b * sin_c + cos_a * cos_c, cos_b * sin_a),
        (sin_a * sin_c + cos_a * cos_c * sin_b, cos_a * sin_b * sin_c - cos_c * sin_a, cos_a * cos_b),
    )  # fmt: skip
    ray, eye = (
        [sum(a * b for a, b in zip(row, vector, strict=True)) for row in rotation]
        for vector in (
            (x * undistort, y * undistort, 5.5549183),
            (-0.8287321, 3.1754796, -35.4692985),
        )
    )
    return eye[0] - ray[0] * eye[2] / ray[2], eye[1] - ray[1] * eye[2] / ray[2]


def _find(data: Path | None, name: str) -> Path:
    """Return a file or folder anywhere below `--data`. Raises BenchFailed."""
    if data is None or (path := min(data.rglob(name), default=None)) is None:
        raise BenchFailed(f"--data must name a folder that has {name}")
    return path
