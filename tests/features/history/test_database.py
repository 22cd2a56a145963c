"""The file with the history: what it takes, and what it deletes."""

import random
import sqlite3

import pytest

from flockmq.features.history.blocks import ValueSummary, pack, unpack
from flockmq.features.history.database import HOUR, HistoryFile, MinuteRecord, StoredEvent
from flockmq.features.history.limits import SILENT_HOURS, VALUES_MAX

START = 29_000_040
"""The first minute of an hour in 2025."""
MB = 1_000_000


def opened(folder, hours=48, mb=100):
    return HistoryFile.open(folder / "history.sqlite", hours, mb * MB)


def flat(value):
    return ValueSummary(value, value, value)


def size(folder):
    return sum(path.stat().st_size for path in folder.iterdir())


def noise(chance):
    """Return a value that cannot be compressed well."""
    return ValueSummary(*sorted(chance.uniform(-50, 50) for _ in range(3)))


def test_blocks_hold_what_was_packed():
    rows = {3: ValueSummary(1.0, 2.5, 4.0), 999: flat(-1e300), 7: flat(0.1)}
    assert dict(unpack(pack(rows))) == rows
    assert dict(unpack(pack(rows), {7})) == {7: flat(0.1)}
    with pytest.raises(ValueError, match="a block cannot be read"):
        list(unpack(b"x"))


def test_minutes_are_found_again_after_their_hour_and_a_restart(tmp_path):
    file = opened(tmp_path)
    for minute in range(150):
        values = {"sensor/a/b/c": flat(float(minute))} | (
            {"late": flat(1.0)} if minute > 100 else {}
        )
        file.write(MinuteRecord(START + minute, values, [StoredEvent(minute, "act", "note", "x")]))
    file.close()
    file = opened(tmp_path)
    found = file.read(["sensor/a/b/c", "late", "unknown"], START + 10, START + 140)
    assert found["sensor/a/b/c"] == {START + at: flat(float(at)) for at in range(10, 141)}
    assert list(found["late"]) == [START + at for at in range(101, 141)]
    assert [event.at_ms for event in file.events()] == list(range(150))
    file.close()


@pytest.mark.long
def test_a_value_takes_less_than_48_bytes_a_minute(tmp_path):
    """Even if nothing can be compressed."""
    chance, values, hours = random.Random(1), 50, 24
    file = opened(tmp_path)
    for minute in range(hours * HOUR):
        some = {f"sensor/a/b/{n}": noise(chance) for n in range(values)}
        file.write(MinuteRecord(START + minute, some, ()))
    file.close()
    assert size(tmp_path) / (values * hours * HOUR) < 48


@pytest.mark.long
def test_the_oldest_hours_go_if_the_file_is_full_or_mb_was_lowered(tmp_path):
    chance, largest = random.Random(1), 0
    file = opened(tmp_path, hours=10_000, mb=2)
    names = [f"sensor/a/b/{n}" for n in range(400)]
    for minute in range(5 * HOUR):
        file.write(MinuteRecord(START + minute, {name: noise(chance) for name in names}, ()))
        largest = max(largest, size(tmp_path))
    assert largest <= 3 * MB
    assert not file.read(names[:1], START, START + HOUR)[names[0]]
    assert len(file.read(names[:1], START + 4 * HOUR, START + 5 * HOUR)[names[0]]) == HOUR
    file.close()
    opened(tmp_path, mb=1).close()
    assert size(tmp_path) <= 2 * MB


def test_only_as_many_hours_as_wanted_are_kept(tmp_path):
    file = opened(tmp_path, hours=24)
    for hour in range(30):
        event = StoredEvent(hour, "act", "note", "x")
        file.write(MinuteRecord(START + hour * HOUR, {f"value/{hour // 3}": flat(1.0)}, [event]))
    assert [event.at_ms for event in file.events()] == list(range(5, 30))  # and the present one
    assert sorted(file.paths) == [f"value/{n}" for n in range(1, 10)]
    file.close()


def test_a_clock_that_jumps_deletes_nothing(tmp_path):
    file = opened(tmp_path, hours=24)
    years = 10 * 365 * 24 * HOUR
    for minute, at in enumerate([START, START + 1, START + years, 5, START + 2, START + 2]):
        file.write(MinuteRecord(at, {"v": flat(float(minute))}, ()))
    found = file.read(["v"], START, START + HOUR)["v"]
    assert found == {START: flat(0.0), START + 1: flat(1.0), START + 2: ValueSummary(4.0, 4.5, 5.0)}
    file.close()


def test_more_values_than_places_leave_the_known_ones_alone(tmp_path):
    file = opened(tmp_path)
    for start in (0, 500):
        values = {f"v/{n}": flat(float(n)) for n in range(start, start + VALUES_MAX)}
        file.write(MinuteRecord(START + start, values, ()))
    assert len(file.paths) == VALUES_MAX
    assert "v/0" in file.paths
    assert "v/1200" not in file.paths
    file.close()


@pytest.mark.slow
def test_values_that_were_silent_make_room_and_those_that_were_there_for_long_stay(tmp_path):
    file = opened(tmp_path, hours=100)
    always = {f"old/{n}": flat(1.0) for n in range(VALUES_MAX - 2)}
    hours = iter(range(100))
    for _ in range(SILENT_HOURS + 1):
        file.write(MinuteRecord(START + next(hours) * HOUR, always, ()))
    strangers = {"phone/1": flat(2.0), "phone/2": flat(2.0)}
    at = next(hours)
    file.write(MinuteRecord(START + at * HOUR, always | strangers, ()))
    for _ in range(SILENT_HOURS - 1):
        file.write(MinuteRecord(START + next(hours) * HOUR, {"new": flat(3.0)}, ()))
    assert "new" not in file.paths
    file.write(MinuteRecord(START + next(hours) * HOUR, {"new": flat(3.0)}, ()))
    assert "new" in file.paths
    assert len(file.paths & {"phone/1", "phone/2"}) == 1
    assert len(file.paths) == VALUES_MAX
    assert flat(2.0) not in file.read(["new"], START, START + 100 * HOUR)["new"].values()
    file.close()


def test_a_damaged_file_is_replaced_and_the_newest_one_kept(tmp_path):
    for content in (b"no database", b"SQLite format 3\0" + b"x" * 9_000):
        (tmp_path / "history.sqlite").write_bytes(content)
        file = opened(tmp_path)
        file.write(MinuteRecord(START, {"v": flat(1.0)}, ()))
        assert file.read(["v"], START, START)["v"] == {START: flat(1.0)}
        file.close()
        assert [path.read_bytes() for path in tmp_path.glob("*damaged*")] == [content]


@pytest.mark.parametrize("was_killed", [False, True])
def test_a_history_is_read_on_a_disk_that_cannot_be_written(tmp_path, was_killed):
    file = opened(tmp_path)
    file.write(MinuteRecord(START, {"v": flat(1.0)}, [StoredEvent(1, "act", "note", "x")]))
    if was_killed:
        for path in tmp_path.iterdir():
            (tmp_path / path.name.replace("history", "killed")).write_bytes(path.read_bytes())
    file.close()
    path = tmp_path / ("killed.sqlite" if was_killed else "history.sqlite")
    file = HistoryFile(path, 48, 100 * MB, is_read_only=True)
    assert file.read(["v"], START, START)["v"] == {START: flat(1.0)}
    assert len(file.events()) == 1
    file.close()


def test_a_file_of_another_version_is_replaced(tmp_path):
    with sqlite3.connect(tmp_path / "history.sqlite") as connection:
        connection.execute("PRAGMA user_version = 99")
    connection.close()
    opened(tmp_path).close()
