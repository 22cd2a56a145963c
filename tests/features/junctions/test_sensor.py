"""Recorded traffic as a sensor."""

import asyncio
import gzip
import math
import time
from types import SimpleNamespace

import pytest

from flockmq.features.junctions import sensor as trace
from flockmq_agent.contract.errors import SensorError
from tests.support.waiting import DEADLINE_S


async def read(sensor, count):
    async with asyncio.timeout(DEADLINE_S):
        found = []
        async for observation in sensor.observations():
            found.append(observation)
            if len(found) == count:
                return found
        return found


def write(directory, *lines):
    path = directory / "j.jsonl.gz"
    path.write_bytes(gzip.compress(b"\n".join(lines)))


LINE = (
    b'{"t_s":0,"phase":1,"standing":[1,0,0,0],"vehicles":[2,0,0,0],'
    b'"speed_mps":[3.5,0,0,0],"stopped":[["veh1",2,7.5]]}'
)


@pytest.mark.slow
def test_every_shipped_trace_is_long_and_valid():
    junctions = sorted(
        p.name.removesuffix(".jsonl.gz") for p in trace.shipped_traces().glob("*.gz")
    )
    assert len(junctions) >= 9
    for junction in junctions:
        sensor = trace.make(junction, {})
        assert len(sensor._lines) >= 1_200
        assert all(sensor._observe(tick) is not None for tick in range(len(sensor._lines)))
        assert sensor.unreadable == 0


async def test_ticks_come_in_order_at_the_chosen_speed(tmp_path):
    write(tmp_path, LINE, LINE)
    sensor = trace.make("j", {"directory": str(tmp_path), "speed": 100})
    observations = await read(sensor, 5)
    ticks = [o.reading.tick_s for o in observations]
    assert ticks == sorted(set(ticks))
    first = observations[0]
    assert first.reading.standing == (1, 0, 0, 0)
    assert [s[:4] for s in first.sightings] == [("veh1", "vehicle", "s", 7.5)]


async def test_late_sensor_continues_at_the_common_second(tmp_path):
    write(tmp_path, LINE)
    started_ms = time.time_ns() // 1_000_000 - 60_000
    options = {"directory": str(tmp_path), "speed": 10, "started_ms": started_ms}
    (observation,) = await read(trace.make("j", options), 1)
    assert 600 <= observation.reading.tick_s < 700


async def test_sensor_continues_after_the_wall_clock_was_set_back(tmp_path, monkeypatch):
    write(tmp_path, LINE)
    now_ns, back_ns = time.time_ns, [0]
    clock = SimpleNamespace(time_ns=lambda: now_ns() - back_ns[0], monotonic_ns=time.monotonic_ns)
    monkeypatch.setattr(trace, "time", clock)
    started_ms = time.time_ns() // 1_000_000 - 7_200_000
    options = {"directory": str(tmp_path), "speed": 10, "started_ms": started_ms}

    ticks = []

    async with asyncio.timeout(DEADLINE_S):
        async for observation in trace.make("j", options).observations():
            ticks.append(observation.reading.tick_s)
            back_ns[0] = 3_600_000_000_000
            if len(ticks) == 3:
                break
    first, *others = ticks
    assert all(35_900 < first - tick < 36_000 for tick in others)


async def test_invalid_line_is_skipped(tmp_path):
    write(tmp_path, b"rubbish", LINE, LINE.replace(b'"veh1",2', b'"veh1",9'))
    sensor = trace.make("j", {"directory": str(tmp_path), "speed": 100})
    await read(sensor, 2)
    assert sensor.unreadable >= 1


@pytest.mark.parametrize(
    "data",
    [
        b"\xef\xbb\xbf" + LINE + b"\r\n" + LINE,
        (LINE + b"\r\n" + LINE).decode().encode("utf-16"),
        b"# recorded in May\n" + LINE + b"\n \n" + LINE + b"\n\n",
        b"\n".join([LINE.replace(b'"phase":1', b'"phase":1.0')] * 2),
    ],
    ids=["byte-order mark", "UTF-16", "comment", "point"],
)
def test_trace_is_read_in_any_encoding(tmp_path, data):
    for name, saved in (
        ("j.jsonl", data),
        ("j.jsonl.gz", gzip.compress(data)),
        ("j.jsonl.gz", data),
    ):
        (tmp_path / name).write_bytes(saved)
        sensor = trace.make("j", {"directory": str(tmp_path)})
        seen = [sensor._observe(tick).reading.phase for tick in (0, 1)]
        assert (seen, len(sensor._lines), sensor.unreadable) == ([1, 1], 2, 0)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"junction": "nowhere"}, "there is no trace .*j-1-1"),
        ({"speed": 0}, "speed"),
        ({"speed": math.nan}, "speed"),
        ({"sped": 3}, "sped"),
        ({"started_ms": int(time.time())}, "started_ms is in seconds"),
        ({"directory": "/nonexistent"}, "none in that directory"),
    ],
)
def test_invalid_trace_options_are_explained(options, reason):
    with pytest.raises(SensorError, match=reason):
        trace.make("j-1-1", options)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"not gzip", "cannot be read"),
        (gzip.compress(LINE, mtime=0)[:-9], "cannot be read"),
        (gzip.compress(b"", mtime=0), "is empty"),
    ],
    ids=["not gzip", "cut short", "empty"],
)
def test_damaged_trace_is_explained(tmp_path, data, reason):
    (tmp_path / "j.jsonl.gz").write_bytes(data)
    with pytest.raises(SensorError, match=reason):
        trace.make("j", {"directory": str(tmp_path)})


@pytest.mark.slow
def test_gzip_bomb_is_refused(tmp_path):
    (tmp_path / "j.jsonl.gz").write_bytes(gzip.compress(bytes(trace.TRACE_BYTES_MAX + 10)))
    with pytest.raises(SensorError, match="unpacks to more than"):
        trace.make("j", {"directory": str(tmp_path)})


async def test_vehicle_stands_on_the_right_of_its_approach_if_the_junction_has_a_place(tmp_path):
    write(tmp_path, LINE)
    options = {"directory": str(tmp_path), "speed": 100}
    (placed,) = await read(trace.make("j", {**options, "centre_m": [100, 200]}), 1)
    (vehicle,) = placed.sightings
    assert (vehicle.approach, vehicle.frame, vehicle.y_m) == ("s", "city", 200 - 10 - 7.5)
    assert vehicle.x_m - 100 in trace.LANES_M
    (unplaced,) = await read(trace.make("j", options), 1)
    assert unplaced.sightings[0].x_m is None
