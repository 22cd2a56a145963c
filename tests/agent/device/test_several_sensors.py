"""A device with several sensors."""

import io
import time

import msgspec
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.cli.commands.status.world import render as show_world
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    SensorConfig,
    UsersConfig,
)
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.world.summaries.current_values import world_report
from tests.features.http.servers import ask
from tests.support.waiting import until

EYE = "tests.agent.device.several_sensors:Eye"


def eye(name, *ids, **options):
    return SensorConfig(factory=EYE, name=name, options={"ids": ids, **options})


def config(directory, *sensors):
    return Config(
        device="shop",
        site="town",
        state=str(directory),
        broker=BrokerConfig(port=0),
        sensor=sensors,
    )


def shown(report):
    out = io.StringIO()
    render(msgspec.convert(report, DeviceReport), Console(file=out, width=300))
    return out.getvalue()


async def test_each_sensor_has_its_own_readings_and_obstacles(tmp_path):
    device = Device(config(tmp_path, eye("door", "seen-1"), eye("till", "seen-1", "seen-2")))
    await device.start()
    world = device.world.snapshot
    await until(lambda: len(world().obstacles) == 3, "obstacles of both")
    before = device.report()["counters"]["delivered"]
    await until(lambda: device.report()["counters"]["delivered"] > before + 20, "more readings")
    seen = world()
    await device.stop()
    assert {key[1] for key in seen.obstacles} == {"door-seen-1", "till-seen-1", "till-seen-2"}
    readings = {key[1]: dict(heard.message) for key, heard in seen.all_readings.items()}
    assert readings == {
        "door": {"persons": 1},
        "door-light": {"lux": 40},
        "till": {"persons": 2},
        "till-light": {"lux": 40},
    }


async def test_dead_sensor_is_reported_and_the_others_go_on(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 0)
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.HEARTBEAT_S", 0.05)

    served = config(tmp_path, eye("door", fails=True), eye("till"))
    device = Device(msgspec.structs.replace(served, http=HttpConfig(port=0)))
    await device.start()
    world = device.world.snapshot
    await until(lambda: ("shop", "till") in world().all_readings, "the other's reading")
    states = {"door": "failed", "till": "delivering"}
    await until(lambda: world().resources["shop"].message.sensors == states, "the states")
    device.report()
    answer = await ask(device._parts.require(HttpPart), "/healthz")
    assert (answer.status, answer.json) == (
        200,
        {"status": "ok", "silent_sensors": ["door"], "kinds": ["sensor"]},
    )
    metrics = (await ask(device._parts.require(HttpPart), "/metrics")).body.decode()
    assert 'flockmq_sensor_delivering{sensor="door"} 0.0' in metrics
    assert 'flockmq_sensor_delivering{sensor="till"} 1.0' in metrics
    report, known = device.report(), world_report(world(), time.monotonic_ns())
    await device.stop()
    out = io.StringIO()
    show_world(msgspec.convert(known, WorldView), Console(file=out, width=300))
    assert "door of shop is silent\n" in out.getvalue()
    text = shown(report)
    assert text.startswith(
        "shop reports: 1 problem\nshop: door is silent\n   the lens is dirty; clean it\n"
    )
    assert f"sensor door ({EYE[:-4]}): failed\n" in text
    assert "its last problem: the lens is dirty; clean it" in text
    assert f"sensor till ({EYE[:-4]}): delivering\n" in text


async def test_obstacles_from_before_a_restart_go_with_their_sensor(tmp_path):
    """Of two names that begin alike, the longer one counts."""
    states = {}

    def note(batch):
        for message in batch:
            if "/obstacle/" in message.topic and not message.rebuild:
                key = message.topic.rpartition("/")[2]
                states[key] = msgspec.json.decode(message.payload)["state"]

    for ids in (["a"], []):
        device = Device(config(tmp_path, eye("door", "b"), eye("door-2", *ids)))
        device.node.subscribe(note)
        await device.start()
        expected = {"door-b": "present", "door-2-a": "present" if ids else "gone"}
        await until(lambda expected=expected: states == expected, f"{expected}")
        await device.stop()


async def test_names_of_a_sensor_that_are_too_long_are_shortened(tmp_path):
    async with Device(config(tmp_path, eye("door", 30 * "x"))) as device:
        await until(lambda: device.world.snapshot().obstacles, "the obstacle")
        ((_, name),) = device.world.snapshot().obstacles
    assert name.startswith("door-xxx")
    assert len(name) <= 32


async def test_health_check_names_no_sensor_where_a_login_is_required(tmp_path):
    (users := tmp_path / "users").touch(0o600)
    tables = {"http": HttpConfig(port=0), "users": UsersConfig(file=str(users))}
    served = config(tmp_path, eye("door", fails=True), eye("till"))
    async with Device(msgspec.structs.replace(served, **tables)) as device:
        await until(
            lambda: any(each["kind"] == "sensor" for each in device.report()["problems"]),
            "the problem",
        )
        http = device._parts.require(HttpPart)
        assert (await ask(http, "/healthz")).json == {"status": "ok"}
        assert (await ask(http, "/metrics")).status == 401
