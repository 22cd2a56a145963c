"""What is recorded of readings, and that no disk and no clock disturbs the device."""

import contextlib
import errno

import pytest

from flockmq.features.history.limits import SILENT_HOURS, VALUES_MAX
from flockmq.features.history.recorder import FILE, HistoryRecorder, Series
from flockmq_agent.core.reports.fields import HistoryStatus
from tests.features.history.recorders import START_MS, Here


async def run(story, folder):
    here = Here(folder)
    await here.recorder.start()
    try:
        return await story(here)
    finally:
        with contextlib.suppress(RuntimeError):
            await here.recorder.stop()


async def test_every_reading_counts(tmp_path):
    async def story(here):
        for ppm in (10, 40, 10):
            here.send(
                at_ms=ppm, ppm=ppm, alarm=ppm > 20, text="x", deep={"celsius": 20.5}, none=None
            )
        await here.pass_time()
        assert await here.read(
            "sensor/a/gas/ppm", "sensor/a/gas/alarm", "sensor/a/gas/deep.celsius"
        ) == {
            "sensor/a/gas/ppm": [(1, 10.0, 20.0, 40.0)],
            "sensor/a/gas/alarm": [(1, 0.0, 1 / 3, 1.0)],
            "sensor/a/gas/deep.celsius": [(1, 20.5, 20.5, 20.5)],
        }
        assert here.recorder.report() == HistoryStatus(values=3, left_out=0, crowd="", problem="")

    await run(story, tmp_path)


async def test_numbers_in_short_lists_are_values_until_half_of_the_places_are_taken(tmp_path):
    async def story(here):
        here.send(speeds=[1, 2.5, "x"], people=[{"x": 3}], spectrum=[0] * 17)
        await here.pass_time()
        path = "sensor/a/gas/"
        found = await here.read(f"{path}speeds.0", f"{path}speeds.1", f"{path}people.0.x")
        assert [points[0][3] for points in found.values()] == [1.0, 2.5, 3.0]
        assert here.recorder.report().values == 3
        for number in range(VALUES_MAX // 16):
            here.send(name=f"n-{number}", all=[1] * 16)
        here.send(ppm=1)
        assert here.recorder.report().values == VALUES_MAX // 2 + 1

    await run(story, tmp_path)


async def test_history_and_events_survive_a_restart(tmp_path):
    async def first(here):
        here.send(ppm=1)
        here.recorder.add_event("act", "note", "something")
        await here.pass_time()
        here.send(ppm=2)

    async def second(here):
        here.now_ms += 120_000
        assert (await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"] == [
            (2, 1.0, 1.0, 1.0),
            (1, 2.0, 2.0, 2.0),
        ]
        [event] = await here.recorder.start()
        assert event == (START_MS, "act", "note", "something")

    await run(first, tmp_path)
    await run(second, tmp_path)


async def test_long_times_are_summed_up(tmp_path):
    async def story(here):
        for minute in range(60):
            here.send(ppm=minute)
            await here.pass_time()
        [points] = (await here.read("sensor/a/gas/ppm", minutes=60, points=6)).values()
        assert 6 <= len(points) <= 7
        assert (min(p[1] for p in points), max(p[3] for p in points)) == (0.0, 59.0)

    await run(story, tmp_path)


async def test_new_value_has_the_same_points_in_every_range(tmp_path):
    async def story(here):
        for ppm, minutes in (1, 1), (2, 3), (6, 70), (7, 1):
            here.send(ppm=ppm)
            await here.pass_time(minutes)
        points = [(75, 1, 1, 1), (74, 2, 2, 2), (71, 6, 6, 6), (1, 7, 7, 7)]
        for days in 1, 7, 30:
            found = await here.recorder.read(["sensor/a/gas/ppm"], days * 1_440, 240)
            assert found == {"sensor/a/gas/ppm": Series(START_MS // 60_000 + 75, 1, points)}

    await run(story, tmp_path)


async def test_hours_begin_on_the_hour_and_weigh_the_same(tmp_path):
    async def story(here):
        here.now_ms -= here.now_ms % 7_200_000
        for ppm, minutes in (1, 120), (2, 60), (10, 1), (10, 1), (10, 1):
            here.send(ppm=ppm)
            await here.pass_time(minutes)
        [series] = (await here.recorder.read(["sensor/a/gas/ppm"], 1_440, 2)).values()
        assert (series.step, series.points) == (120, [(183, 1, 1, 1), (63, 2, 6, 10)])

    await run(story, tmp_path)


async def test_invented_names_and_odd_numbers_harm_nobody(tmp_path):
    async def story(here):
        here.send(ppm=1)
        for number in range(VALUES_MAX // 200 + 1):
            here.send(name=f"n-{number}", **{f"v{n}": 10**18 if n else 1e308 for n in range(201)})
        await here.pass_time()
        report = here.recorder.report()
        assert report.values == VALUES_MAX
        assert report.left_out
        here.send(ppm=3)
        await here.pass_time()
        assert len((await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"]) == 2

    await run(story, tmp_path)


async def test_new_sensor_gets_a_place_once_others_were_silent_for_a_day(tmp_path):
    async def story(here):
        for number in range(VALUES_MAX // 200):
            here.send(name=f"ble-{number}", **{f"v{n}": 1 for n in range(200)})
        await here.pass_time()
        for _ in range(SILENT_HOURS + 2):
            here.send(ppm=1)
            await here.pass_time(60)
        assert "sensor/a/gas/ppm" in here.recorder.paths()
        assert len(here.recorder.paths()) == VALUES_MAX
        here.send(ppm=3)
        await here.pass_time()
        assert len((await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"]) >= 1
        assert here.recorder.report().left_out == 0

    await run(story, tmp_path)


async def test_a_disk_that_cannot_be_written_delays_the_minutes(tmp_path):
    async def story(here):
        folder = tmp_path / "missing"
        for ppm in (1, 2):
            here.send(ppm=ppm)
            await here.pass_time()
        assert here.recorder.report().problem
        assert await here.read("sensor/a/gas/ppm") == {}
        folder.mkdir()
        here.send(ppm=3)
        await here.pass_time()
        assert not here.recorder.report().problem
        assert len((await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"]) == 3

    await run(story, tmp_path / "missing")


@pytest.mark.parametrize("how", ["overwritten", "removed"])
async def test_a_file_that_is_damaged_while_it_is_open_is_replaced(tmp_path, how):
    async def story(here):
        here.send(ppm=1)
        await here.pass_time()
        await here.recorder.stop()
        here.recorder = HistoryRecorder(tmp_path, here.world, lambda: here.now_ms, 7, 10)
        await here.recorder.start()
        if how == "removed":
            (tmp_path / FILE).unlink()
        else:
            (tmp_path / FILE).write_bytes(b"x" * 40_000)
        for ppm in (2, 3, 4):
            here.send(ppm=ppm)
            await here.pass_time()
        points = (await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"]
        assert points[-1] == (1, 4.0, 4.0, 4.0)
        assert not here.recorder.report().problem

    await run(story, tmp_path)


async def test_a_clock_that_jumps_loses_nothing(tmp_path):
    async def story(here):
        here.send(ppm=1)
        await here.pass_time(60 * 24 * 3650)
        here.send(ppm=2)
        await here.pass_time(-60 * 24 * 3650)
        here.send(ppm=3)
        await here.pass_time()
        points = (await here.read("sensor/a/gas/ppm"))["sensor/a/gas/ppm"]
        assert points == [(1, 1.0, 2.0, 3.0)]

    await run(story, tmp_path)


async def test_results_of_models_have_a_history_unless_they_are_many(tmp_path):
    async def story(here):
        here.recorder.tick()
        for score in (1, -2):
            here.infer(label=["waste"], scores=[[score]])
        here.infer(label=["waste"], series=[list(range(9))])
        await here.pass_time()
        path = "inference/a/heating/outputs.scores.0.0"
        found = await here.read(path, "inference/a/heating/outputs.series.0.0")
        assert found == {path: [(1, -2.0, -0.5, 1.0)]}

    await run(story, tmp_path)


async def test_a_history_is_shown_while_its_disk_is_read_only(tmp_path, monkeypatch):
    async def first(here):
        here.send(ppm=1)
        here.recorder.add_event("act", "note", "something")
        await here.pass_time()

    async def second(here):
        path = "sensor/a/gas/ppm"
        assert [event.text for event in await here.recorder.start()] == ["something"]
        here.now_ms += 60_000
        assert (await here.read(path))[path] == [(1, 1.0, 1.0, 1.0)]
        here.send(ppm=2)
        await here.pass_time()
        assert here.recorder.report().problem == "Read-only file system"
        assert (await here.read(path))[path] == [(2, 1.0, 1.0, 1.0)]
        patch.undo()
        here.recorder._retry_s = 0.0
        here.recorder.tick()
        await here.recorder._writing
        assert not here.recorder.report().problem
        assert (await here.read(path))[path] == [(2, 1.0, 1.0, 1.0), (1, 2.0, 2.0, 2.0)]

    def refused(path, *_):
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    await run(first, tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("flockmq.features.history.database.os.open", refused)
        await run(second, tmp_path)


async def test_problem_of_a_read_only_disk_ends_although_nothing_is_to_be_written(
    tmp_path, monkeypatch
):
    def refused(path, *_):
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    async def problem_after_a_retry(here):
        here.recorder._retry_s = 0.0
        await here.pass_time()
        return here.recorder.report().problem

    async def story(here):
        assert await problem_after_a_retry(here) == "Read-only file system"
        patch.undo()
        assert await problem_after_a_retry(here) == ""

    with monkeypatch.context() as patch:
        patch.setattr("flockmq.features.history.database.os.open", refused)
        await run(story, tmp_path)


async def test_numbers_that_come_as_text_are_recorded(tmp_path):
    here = Here(tmp_path)
    await here.recorder.start()
    here.send(celsius="21.5", card_id="1234", mode="heat")
    assert set(here.recorder.paths()) == {"sensor/a/gas/celsius"}
    await here.recorder.stop()
