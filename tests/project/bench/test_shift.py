"""The benchmark of a shift, on generated recordings."""

import json

import pytest

from bench.benchmarks.shift import run
from bench.common.processes import BenchFailed
from bench.shift.people import People
from bench.shift.surges import Surges
from tests.features.cameras.pinhole import Pinhole
from tests.project.bench.recordings import write


def surges(*commands):
    counter = Surges()
    for each in commands:
        counter.add(each)
    return counter.count


def test_a_surge_is_a_leap_that_is_taken_back_within_a_second():
    assert surges(0, 1.5, 1.5, 0, 0, 1, 0.4) == 2
    assert surges(0, *[1.5] * 15, 0) == 0
    assert surges(0, 0.3, 0.6, 0.9, 0) == 0


def test_a_person_exists_between_their_first_and_last_row():
    people = People([(1.5, "a", (0, 0)), (3.5, "a", (2, 4))])
    assert (people.at(1.4), people.at(3.5)) == ([], [])
    assert [each.place for each in people.at(2.5)] == [(1, 2)]


@pytest.mark.long
async def test_a_robot_with_a_narrow_sensor_drives_among_recorded_paths(tmp_path):
    rows = [(1, frame, 600 - 4 * frame, 160) for frame in range(100)]
    write(tmp_path / "forum.csv.gz", "id frame x y", rows)
    result = await run(only=["forum"], data=tmp_path, seconds=8)
    assert result.problems == []
    assert 0.3 < result.systems["forum"]["distance_over_twin"] < 1.1


@pytest.mark.long
async def test_robots_wait_for_somebody_in_a_camera_s_boxes(tmp_path):
    (folder := tmp_path / "floor" / "cmc1").mkdir(parents=True)
    camera, times = Pinhole(-3, 1.7, 0), [step / 5 for step in range(31)]
    pairs = camera.pairs([(2, -1), (2, 4), (9, 4), (9, -1)])
    about = {
        "size": [1600, 900],
        "pairs": [{"picture": each[:2], "floor": each[2:]} for each in pairs],
        "picture_to_floor": [[0, 0, 5.4], [0, 0, 1.7], [0, 0, 1]],
    }
    about = {"cameras": {"c1": about}, "frames_per_s": 5, "area": [2, 0, 6.3, 3.4]}
    (folder / "calibration.json").write_text(json.dumps(about))
    write(folder / "truth.csv.gz", "time id x y", [(at, 1, 5.4, 1.7) for at in times])
    rows = [(at, "c1", 0.95, *camera.person(5.4, 1.7)) for at in times]
    write(folder / "sightings.csv.gz", "time camera score top left bottom right", rows)
    result = await run(only=["cmc1"], data=tmp_path)
    assert result.problems == []
    assert 0.2 < result.systems["cmc1"]["distance_over_twin"] < 1.1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"only": ["rain"]}, "no row rain; choose from aisles"),
        ({"seconds": 0}, "above 0"),
        pytest.param({"only": ["pets"]}, "folder that has pets_truth.csv", marks=pytest.mark.slow),
    ],
)
async def test_wrong_options_are_named(options, message):
    with pytest.raises(BenchFailed, match=message):
        await run(**options)
