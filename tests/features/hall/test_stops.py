"""The record of stops: its contents, its bound, its file and its command."""

import asyncio
import contextlib
import json
import sqlite3
from datetime import datetime

import msgspec
import pytest

from flockmq.cli.commands.stops.stops import minute_ms
from flockmq.features.hall.stops.client import fetch_stops
from flockmq.features.hall.stops.log import MINUTE_BYTES_MAX, StopLog
from flockmq.features.hall.stops.recent import BYTES_MAX, RecentStops
from flockmq.features.hall.stops.records import StopRecord
from flockmq.features.hall.stops.scene import scene_of
from flockmq.features.history.blocks import ValueSummary
from flockmq.features.history.database import HistoryFile, MinuteRecord, StoredEvent
from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.core.optional_names.stops import StoredStop
from flockmq_agent.core.parts.events import CommandPublishedEvent
from flockmq_agent.world.floor.ground import EVERYWHERE, Need
from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.floor_values import FloorMoment
from tests.agent.world.floor_messages import pose, scan, thing
from tests.agent.world.world_inputs import SITE
from tests.features.history.stopping import CAMERA, hall_after_a_stop
from tests.support.program import run_cli


class Recorded(list):
    size = 0

    def add_stop(self, stop):
        self.size += len(stop.content)
        self.append(msgspec.json.decode(stop.content, type=StopRecord))


def command(value, why=""):
    return CommandPublishedEvent("speed", value, why, value == 0, 500, None)


@contextlib.asynccontextmanager
async def log_beside_a_crowd():
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "r1", "floor": CAMERA | {"pose": [0, 0, 0]}})
        crowd = [{"kind": "person", "x": x, "y": y} for x in range(1, 6) for y in range(4)]
        await robot.publish("local/flockmq/scan/door", json.dumps(crowd))
        await asyncio.sleep(0.1)
        records = Recorded()
        log = StopLog(robot._context.world, "map", records, lambda: 1)
        log.tick()
        running = asyncio.create_task(log.run())
        yield log, records
        running.cancel()


@pytest.mark.virtual_time
async def test_each_change_is_recorded_once_and_later_but_with_the_floor_of_its_moment():
    async with log_beside_a_crowd() as (log, records):
        for value in (1.5, 0.7, 0, 0):
            log.on_command(command(value))
        assert not records
        await asyncio.sleep(1)
        for why in ("cam-1 is 510 ms old", "cam-1 is 1510 ms old", "cam-2 is 600 ms old"):
            log.on_command(command(0, why))
        await asyncio.sleep(1)
    assert [each.state for each in records] == ["go", "stop", "fallback", "fallback"]
    scene = records[1].scene
    assert (scene.objects[0].distance_m, scene.objects[0].observers) == (1, ["r1/door"])
    assert len(scene.objects) + scene.more_objects == 20
    (fresh,), (late,) = scene.observers, records[3].scene.observers
    assert fresh.outline and not fresh.flaw
    assert (late.flaw, late.outline, late.age_ms) == ("late", [], pytest.approx(1_100, abs=10))


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_chattering_command_keeps_the_budget_and_its_last_state_and_counts_the_rest():
    async with log_beside_a_crowd() as (log, records):
        for number in range(1_001):
            log.on_command(command(number % 2))
            if number < 800:
                await asyncio.sleep(0.02)
        await asyncio.sleep(2)
        log.tick()
        assert MINUTE_BYTES_MAX - 200 < records.size <= MINUTE_BYTES_MAX
        await asyncio.sleep(45)
        log.tick()
    assert (records[-1].state, records[-1].is_brief) == ("stop", True)
    assert sum(1 + each.skipped for each in records) == 1_001


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("x", "more", "value"),
    [
        (1.0001, {}, 0),
        (1.01, {}, 0.005),
        (1.2, {"pause": {"topic": "p", "at": 0.2, "until": 0.3, "on": "1", "off": "0"}}, 0.1),
    ],
    ids=["a hair away", "creeping", "paused"],
)
async def test_stop_of_a_curve_and_the_loss_of_its_camera_outlast_a_kill(x, more, value):
    curve = {"input": {"nearest": ["person"]}, "curve": [[1, 0], [3, 1]], "safe": "low"}
    tables = {"command": [{"topic": "speed", "fallback": 0.2} | curve | more], "history": {}}
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate", "floor": CAMERA})
        await fleet.add_device({"device": "r1", "floor": {"pose": [2 - x, 0, 0]}} | tables)
        for _ in range(10):
            await gate.publish("local/flockmq/scan/door", '[{"kind": "person", "x": 2, "y": 0}]')
            await asyncio.sleep(0.2)
        await asyncio.sleep(70)
        await fleet.restart("r1")
        records = (await fetch_stops(gate._context.calls, b'{"device": "r1"}')).records
    (stop,) = (each for each in records if each.state == "stop")
    assert (stop.value, stop.inputs) == (value, {"distance to the nearest person": [round(x, 3)]})
    lost = next(
        each.scene
        for each in records
        if each.scene and any(one.is_lost for one in each.scene.objects)
    )
    assert [(each.name, each.flaw) for each in lost.observers] == [("gate/door", "failed")]


def test_file_without_stops_opens_whole_and_keeps_the_version_of_earlier_releases(tmp_path):
    path, event, value = tmp_path / "h", StoredEvent(1, "act", "note", "x"), ValueSummary(1, 2, 3)
    with contextlib.closing(HistoryFile(path, 2, 10**6)) as file:
        file.write(MinuteRecord(1, {"v": value}, [event]))
    with contextlib.closing(sqlite3.connect(path)) as raw:
        assert raw.execute("PRAGMA user_version").fetchone() == (1,)
        raw.execute("DROP TABLE stop")
    for is_read_only in (True, False):
        with contextlib.closing(HistoryFile(path, 2, 10**6, is_read_only=is_read_only)) as file:
            assert (file.events(), file.stops(9, 9)) == ([event], [])
            assert file.read(["v"], 0, 9) == {"v": {1: value}}


@pytest.mark.parametrize(("step", "size"), [(60, 10), (1, MINUTE_BYTES_MAX)])
def test_old_stops_are_deleted_by_age_and_by_size(tmp_path, step, size):
    with contextlib.closing(HistoryFile(tmp_path / "h", 5, 10**6)) as file:
        for number in range(40):
            file.write(MinuteRecord(number * step, {}, [], [StoredStop(number, bytes(size))]))
        assert [each.at_ms for each in file.stops(39, 2)] == [37, 38]
        assert not file.stops(20, 1)
    assert (tmp_path / "h").stat().st_size <= 10**6


def test_time_without_a_date_is_the_last_such_minute():
    now = datetime.fromisoformat("2026-03-02 14:02:30")
    assert minute_ms("14:02", now) == (now.timestamp() - 30) * 1_000
    assert minute_ms("14:03", now) == minute_ms("2026-03-01 14:03", now)
    for text in ("", "14", "25:00", "2026-03-03 14:02", "0001-01-01 00:00"):
        with pytest.raises(ConfigError, match="write 14:02"):
            minute_ms(text, now)


@pytest.mark.slow
async def test_any_device_prints_why_the_robot_stopped_also_after_its_restart(tmp_path):
    async def stops(device, *arguments):
        return await asyncio.to_thread(run_cli, "stops", *arguments, "--port", device.port)

    async with hall_after_a_stop(tmp_path) as (fleet, gate):
        await fleet.device("r1").stop()
        await fleet.restart("r1")
        robot = fleet.device("r1")
        for device in (gate, robot):
            out = (await stops(device, "r1")).out
            assert "speed stopped with 1\n  model speed version 1\n  input x: 0.75\n" in out
            assert "at (0.75, 0.0), 0.75 m away, seen by gate/door\n  observer gate/door" in out
            assert "fell back with 1: the device has stopped" in out
        line = next(each for each in out.splitlines() if "stopped with" in each)
        assert line in (await stops(gate, "r1", "--at", line[:16])).out
        assert "no record" in (await stops(gate, "r1", "--at", "2001-01-01 0:00")).out
        await robot.publish("local/flockmq/explain", "{")
        assert "gate records no stops" in (await stops(robot, "gate")).err


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_robot_without_history_answers_from_memory():
    command = {"topic": "speed", "input": {"nearest": ["person"]}, "curve": [[1, 0], [3, 1]]}
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate", "floor": CAMERA})
        tables = {"floor": {"pose": [1.5, 0, 0]}, "command": [command | {"fallback": 0.2}]}
        await fleet.add_device({"device": "r1"} | tables)
        for _ in range(10):
            await gate.publish("local/flockmq/scan/door", '[{"kind": "person", "x": 2, "y": 0}]')
            await asyncio.sleep(0.1)
        answer = await fetch_stops(gate._context.calls, b'{"device": "r1"}')
    stop = answer.records[-1]
    assert (stop.state, stop.scene.objects[0].observers) == ("stop", ["gate/door"])


async def test_memory_keeps_the_newest_stops_within_its_limit():
    stops = RecentStops()
    for at_ms in range(100):
        stops.add_stop(StoredStop(at_ms, bytes(BYTES_MAX // 10)))
    assert [each.at_ms for each in await stops.read_stops(100, 100)] == list(range(90, 100))
    assert [each.at_ms for each in await stops.read_stops(95, 2)] == [93, 94]


def test_scene_does_not_blame_a_distant_observer_whose_objects_no_input_reads():
    world, now_ns = World(site=SITE, device="robot"), 10**12
    covers = Coverage(outline=((50, -1), (60, -1), (60, 1), (50, 1)))
    world.apply(scan(thing(2, 55, 0), device="sampled", covers=covers), now_ns - 900_000_000)
    world.apply(pose(0, 0), now_ns)
    world.apply(scan(thing(1, 1, 1)), now_ns)
    moment = FloorMoment(world.floors(), "", "robot", now_ns)
    scene = scene_of(moment, [Need("", EVERYWHERE, frozenset())], 500)
    assert [each.flaw for each in scene.observers] == [""]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_first_steps_of_a_gradual_rise_are_no_stop_but_the_end_of_the_device_is(monkeypatch):
    noted = []
    monkeypatch.setattr(StopLog, "_note", lambda _, event: noted.append(event))
    curve = {"input": {"nearest": ["person"]}, "curve": [[1, 0], [3, 1]], "safe": "low"}
    speed = {"topic": "speed", "fallback": 0.2, "rise_per_s": 0.01} | curve
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(
            {"device": "r1", "floor": CAMERA | {"pose": [0, 0, 0]}, "command": [speed]}
        )
        for _ in range(50):
            await robot.publish("local/flockmq/scan/door", "[]")
            await asyncio.sleep(0.1)
    assert [each.is_stop for each in noted if not each.why] == [False]
    assert noted[-1].why == "the device has stopped"
