"""The benchmark of the floor, on generated recordings."""

import csv
import gzip
import json
import math

import pytest

from bench.benchmarks.floor import run
from bench.common.processes import BenchFailed
from tests.agent.sensors.camera.pinhole import Pinhole

STEPS = [step / 4 for step in range(17)]
CAMERAS = {"west": Pinhole(), "east": Pinhole(14, 0, math.pi)}


def people(time_s):
    return {"anna": (6, time_s / 2 - 1), "ben": (8, 1 - time_s / 2)}


def write(path, header, rows):
    with gzip.open(path, "wt", newline="") as file:
        csv.writer(file).writerows([header.split(), *rows])


def record(folder, observers):
    """Write what all recordings have, and return the time, name, x and y of each row of the truth."""
    about = {"cameras": observers, "frames_per_s": 4, "area": [0, -5, 14, 5]}
    (folder / "calibration.json").write_text(json.dumps(about))
    truth = [(at, name, *place) for at in STEPS for name, place in people(at).items()]
    write(folder / "truth.csv.gz", "time id x y", truth)
    return truth


def record_cameras(folder):
    observers = {}
    for name, camera in CAMERAS.items():
        pairs = camera.pairs([(4, -2), (4, 2), (10, 2), (10, -2)])
        pairs = [{"picture": each[:2], "floor": each[2:]} for each in pairs]
        observers[name] = {"size": [1600, 900], "pairs": pairs}
    rows = [
        (at, name, "person", 0.9, *camera.person(x, y))
        for at, _, x, y in record(folder, observers)
        for name, camera in CAMERAS.items()
    ]
    write(folder / "sightings.csv.gz", "time camera class score top left bottom right", rows)


def record_robots(folder):
    robots = {"1": 0, "2": 3}
    rows = [
        (
            at,
            name,
            "robot",
            math.hypot(x - start - at / 4, y),
            math.atan2(y, x - start - at / 4) - 1,
        )
        for at, _, x, y in record(folder, {name: {} for name in robots})
        for name, start in robots.items()
    ]
    write(folder / "sightings.csv.gz", "time camera class range_m bearing_rad", rows)
    poses = [(at, name, start + at / 4, 0, 1) for at in STEPS for name, start in robots.items()]
    write(folder / "poses.csv.gz", "time camera x y heading_rad", poses)


@pytest.mark.parametrize("make", [record_cameras, record_robots])
async def test_two_walkers_are_followed_and_written(tmp_path, make):
    make(tmp_path)
    (scores,) = (await run(data=tmp_path, out=tmp_path / "out.csv")).systems.values()
    assert scores["mota_percent"] > 75
    header, *rows = csv.reader((tmp_path / "out.csv").read_text().splitlines())
    assert header == ["time", "id", "x", "y"]
    assert len({name for at, name, _, _ in rows if float(at) >= 1}) == 2  # the first ids may merge
    last = sorted((float(x), float(y)) for at, _, x, y in rows if at == "4.000")
    assert last == [pytest.approx(place, abs=0.2) for place in people(4).values()]


async def test_missing_recording_is_named(tmp_path):
    with pytest.raises(BenchFailed, match=r"is no recording of a floor: .*calibration\.json"):
        await run(data=tmp_path)
