"""Reads a recording of several observers on one floor.

Its folder has `calibration.json`, `sightings.csv.gz`, for robots `poses.csv.gz`, and optionally `truth.csv.gz`.
docs/developers/floor.md describes their columns.
"""

from __future__ import annotations

import csv
import gzip
import json
from typing import TYPE_CHECKING, Any, NamedTuple

from bench.common.processes import BenchFailed

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["Recording", "Row", "Scan", "read_recording", "read_rows"]

Row = tuple[float, str, tuple[float, float]]
"""Time, id and position of an object."""


class Scan(NamedTuple):
    """The detections of one observer at one time."""

    time_s: float
    found: list[dict[str, str]]
    """Rows of `sightings.csv.gz`."""
    pose: tuple[float, float, float] | None
    """A robot's x, y and heading."""


class Recording(NamedTuple):
    """A whole recording."""

    calibrations: dict[str, dict[str, Any]]
    """By observer. A camera has `pairs` and `size`; a robot has neither."""
    scans: dict[str, list[Scan]]
    """By observer, in the order of time."""
    steps_s: list[float]
    """The times at which the objects are read."""
    area: tuple[float, float, float, float]
    """The least x and y, then the greatest, of the ground for which there is a truth."""
    truth: list[Row]
    fallen: tuple[Row, ...] = ()
    """Where people lie on the ground, from `on_the_ground.csv`."""

    def is_scored(self, place: tuple[float, float]) -> bool:
        """Return whether a place is in the area."""
        left, bottom, right, top = self.area
        return left <= place[0] <= right and bottom <= place[1] <= top


def read_recording(folder: Path) -> Recording:
    """Read the recording in a folder.

    Raises:
        BenchFailed: A file is missing or malformed.
    """
    try:
        return _read(folder)
    except (OSError, ValueError, EOFError) as error:
        raise BenchFailed(f"{folder} is no recording of a floor: {error}") from None
    except KeyError as error:
        raise BenchFailed(f"{folder} is no recording of a floor: {error} is missing") from None


def _read(folder: Path) -> Recording:
    about = json.loads((folder / "calibration.json").read_text())
    sightings = read_rows(folder / "sightings.csv.gz")
    truth, poses, fallen = (
        read_rows(path) if path.exists() else []
        for path in (folder / "truth.csv.gz", folder / "poses.csv.gz", folder / "on_the_ground.csv")
    )
    end_s = max(float(row["time"]) for row in (*sightings, *truth, *poses))
    scans: dict[str, dict[int, Scan]] = {name: {} for name in about["cameras"]}

    def scan_at(name: str, time_s: float, pose: Any = None) -> Scan:
        return scans[name].setdefault(round(time_s * 1_000), Scan(time_s, [], pose))

    for row in poses:
        pose = float(row["x"]), float(row["y"]), float(row["heading_rad"])
        scan_at(row["camera"], float(row["time"]), pose)
    for name in [
        name for name, each in scans.items() if not each
    ]:  # a camera's empty frames have no rows
        for time_s in _steps(about["frames_per_s"], end_s):
            scan_at(name, time_s)
    for row in sightings:
        scan_at(row["camera"], float(row["time"])).found.append(row)
    return Recording(
        about["cameras"],
        {name: [each[key] for key in sorted(each)] for name, each in scans.items()},
        _steps(about.get("truth_per_s", about["frames_per_s"]), end_s),
        tuple(about["area"]),
        [(float(row["time"]), row["id"], (float(row["x"]), float(row["y"]))) for row in truth],
        tuple((float(row["time"]), "", (float(row["x"]), float(row["y"]))) for row in fallen),
    )


def _steps(per_s: float, end_s: float) -> list[float]:
    return [step / per_s for step in range(round(end_s * per_s) + 1)]


def read_rows(path: Path) -> list[dict[str, str]]:
    """Return the rows of a CSV file, which may be compressed."""
    with (
        gzip.open(path, "rt", newline="") if path.suffix == ".gz" else path.open(newline="") as file
    ):
        return list(csv.DictReader(file))
