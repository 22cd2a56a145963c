"""The benchmark of the floor, on generated recordings."""

import csv
import json
import math

import pytest

from bench.benchmarks.floor import run
from bench.common.processes import BenchFailed
from bench.tracking.floor_recording import Recording
from bench.tracking.lapses import Lapses, count_lapses, kept_detecting
from tests.features.cameras.pinhole import Pinhole
from tests.project.bench.recordings import write

STEPS = [step / 4 for step in range(17)]
CAMERAS = {"west": Pinhole(), "east": Pinhole(14, 0, math.pi)}


def people(time_s):
    return {"anna": (6, time_s / 2 - 1), "ben": (8, 1 - time_s / 2)}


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


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("make", [record_cameras, record_robots])
async def test_two_walkers_are_followed_and_written(tmp_path, make):
    make(tmp_path)
    (scores,) = (await run(data=tmp_path, out=tmp_path / "out.csv")).systems.values()
    assert scores["mota_percent"] > 75
    assert (scores["detected"], scores["missed_percent"]) == (2 * (len(STEPS) - 1), 0)
    header, *rows = csv.reader((tmp_path / "out.csv").read_text().splitlines())
    assert header == ["time", "id", "x", "y"]
    assert len({name for at, name, _, _ in rows if float(at) >= 1}) == 2  # the first ids may merge
    last = sorted((float(x), float(y)) for at, _, x, y in rows if at == "4.000")
    assert last == [pytest.approx(place, abs=0.2) for place in people(4).values()]


async def test_missing_recording_is_named(tmp_path):
    with pytest.raises(BenchFailed, match=r"is no recording of a floor: .*calibration\.json"):
        await run(data=tmp_path)


@pytest.mark.long
async def test_seed_decides_the_result(tmp_path):
    record_cameras(tmp_path)
    written = []
    for seed in (1, 1, 2):
        await run(data=tmp_path, out=tmp_path / "out.csv", seed=seed)
        written.append((tmp_path / "out.csv").read_text())
    assert written[0] == written[1] != written[2]


def test_view_is_blamed_only_for_what_one_observer_detects_in_two_of_three_scans():
    steps = [0, 1, 2, 3, 4]
    recording = Recording({}, {}, steps, (0, 0, 9, 9), [(at, "anna", (at, 0)) for at in steps])
    one = [(0, [(0, 0)]), (1, []), (1.9, [(2, 0.4)]), (3, [(3, 0)]), (4, [])]
    other = [(0, [(0, 0.6)]), (1, [(1, 0)]), (2, [])]
    detected = kept_detecting(recording, [one, other], 0.5)
    assert [at for at, _, _ in detected] == [2, 3, 4]
    view = {2: [[(7, 7), (2, 0.9)]], 3: [[(3, 1.1)]], 4: [[(4, 0)], [(20, 0)]]}
    assert count_lapses(recording, detected, view) == Lapses(missed=1, false=2)
