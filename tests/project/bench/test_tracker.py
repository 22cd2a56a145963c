"""The benchmark of a camera's tracker, on a generated recording."""

import pytest

from bench.benchmarks.tracker import run
from bench.common.processes import BenchFailed
from bench.tracking.crossings import Crossing, count_right, true_crossings


def record(path, label):
    """Write the boxes of a person who walks over the four upright lines."""
    rows = [f"{n},{label},0.6,{0.1 + n / 100},0.8,{0.15 + n / 100}" for n in range(84)]
    path.write_text("\n".join(["frame,label,top,left,bottom,right", *rows]))


@pytest.mark.slow
async def test_a_walker_is_followed_and_counted_at_each_rate(tmp_path):
    record(tmp_path / "walk_truth.csv", 7)
    record(tmp_path / "walk_sure.csv", 0.9)
    record(tmp_path / "walk_unsure.csv", 0.4)
    systems = (await run(data=tmp_path)).systems
    for rate, frames in ((5, 60), (2, 24)):
        sure, unsure = (systems[f"walk_{name}, {rate} a second"] for name in ("sure", "unsure"))
        assert sure["mota_percent"] == pytest.approx(100 * (frames - 2) / frames)
        assert (sure["crossings_right"], sure["crossings_extra"]) == (4, 0)
        assert (unsure["crossings_missed"], unsure["count_off_by"]) == (4, 1)


@pytest.mark.slow
async def test_missing_and_damaged_recordings_are_named(tmp_path):
    with pytest.raises(BenchFailed, match="has no NAME_truth"):
        await run(data=tmp_path)
    record(tmp_path / "walk_truth.csv", 7)
    record(tmp_path / "walk_model.csv", "high")
    with pytest.raises(BenchFailed, match=r"walk_model\.csv has a row that is not six numbers"):
        await run(data=tmp_path)


def test_a_short_visit_to_the_other_side_is_no_true_crossing():
    feet = [(time, "anna", (0.5, int(y) / 10)) for time, y in enumerate("44466444666")]
    assert true_crossings(feet, {"door": ((0, 0.5), (1, 0.5))}) == [Crossing(8, "door", 1)]


def test_a_reported_crossing_is_right_for_one_true_crossing_in_its_direction():
    truth = [Crossing(1, "door", 1), Crossing(1.5, "door", 1)]
    reported = [Crossing(2, "door", 1), Crossing(2, "door", -1), Crossing(9, "door", 1)]
    assert count_right(truth, reported) == 1
