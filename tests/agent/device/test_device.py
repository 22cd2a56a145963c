"""Whole devices, linked on loopback."""

import asyncio
import contextlib
import json
import shutil
import sys
import time

import msgspec
import pytest

from flockmq.device import Device
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.contract.messages import ModelStatus, encode
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    NeighbourConfig,
    SensorConfig,
)
from flockmq_agent.sensors.runner import SensorThrottle
from tests.broker.node.fleet import established
from tests.support.waiting import until


def config(directory, name, neighbours=(), *, speed=50.0, model=False):
    return Config(
        device=name,
        site="town",
        state=str(directory / name),
        broker=BrokerConfig(port=0),
        neighbour=tuple(
            NeighbourConfig(name=n.node.device, host="127.0.0.1", port=n.node.port)
            for n in neighbours
        ),
        sensor=SensorConfig(options={"junction": "j-1-1", "speed": speed}) if speed else None,
        model=ModelConfig(options={"junction": "j-1-1"}) if model else None,
    )


@contextlib.asynccontextmanager
async def pair(directory):
    """Yield devices a and b without sensors; a has dialled b, and b knows a's status."""
    async with contextlib.AsyncExitStack() as stack:
        devices = []
        for name in "ba":
            device = Device(config(directory, name, devices, speed=0))
            await device.start()
            stack.push_async_callback(device.stop)
            devices.append(device)
        b, a = devices
        await until(lambda: "a" in b.world.snapshot().status, "a is known")
        yield a, b


def counts(device):
    """Return a list that collects the totals of a device's counter."""
    heard = []

    def take(batch):
        heard.extend(
            device.world.snapshot().counts["obstacles"] for m in batch if "/count/" in m.topic
        )

    device.node.subscribe(take)
    return heard


@pytest.mark.slow
async def test_count_never_decreases_after_a_lost_disk(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.HEARTBEAT_S", 0.1)

    b = Device(config(tmp_path, "b", speed=0))
    await b.start()
    heard = counts(b)
    for _ in range(2):
        a = Device(config(tmp_path, "a", [b]))
        await a.start()
        so_far = len(heard)
        await until(lambda so_far=so_far: len(heard) > so_far + 2, "counts")
        await a.stop()
        shutil.rmtree(tmp_path / "a")
    assert heard == sorted(heard)
    assert heard[-1] > heard[0] > 0
    await b.stop()


async def test_state_folder_is_free_after_a_failed_creation(tmp_path):
    """A program may correct the configuration, and try again."""

    whole = config(tmp_path, "a", speed=0, model=True)
    model = msgspec.structs.replace(whole.model, options={"junction": "nowhere"})
    for _ in range(2):
        with pytest.raises(ModelMissing, match="has no junction nowhere"):
            Device(msgspec.structs.replace(whole, model=model))


@pytest.mark.slow
async def test_status_follows_stop_and_restart(tmp_path):
    b = Device(config(tmp_path, "b", speed=0))
    await b.start()
    states = []
    b.node.subscribe(
        lambda batch: states.extend(
            json.loads(m.payload)["state"] for m in batch if m.topic.endswith("/status/a")
        )
    )
    for _ in range(2):
        a = Device(config(tmp_path, "a", [b], speed=0))
        await a.start()
        await until(lambda: "a" in established(b.node), "a link")
        await until(lambda: states and states[-1] == "up", "up")
        await a.stop()
        await until(lambda: states[-1] == "down", "down")
    assert states == ["up", "down", "up", "down"]
    await b.stop()


async def test_device_refutes_that_it_is_lost(tmp_path):
    async with pair(tmp_path) as (_, b):
        known = b.world.snapshot().status["a"]
        lost = msgspec.structs.replace(known, state="lost", by="b")
        await b.node.publish("flock/v1/town/status/a", msgspec.json.encode(lost))
        await until(lambda: b.world.snapshot().status["a"].refutation == 1, "a refutation")
        assert b.world.snapshot().status["a"].state == "up"


@pytest.mark.slow
async def test_status_of_a_model_that_is_no_longer_configured_is_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 1e9)
    async with pair(tmp_path) as (a, b):
        for name in ("old", "forecaster"):
            status = ModelStatus(name, "1", "0" * 64, "0" * 64, "active", "", 0, "1", {})
            await a.node.publish(f"flock/v1/town/model-status/a/{name}", encode(status))
        await until(lambda: len(b.world.snapshot().model_status) == 2, "the models of before")
        await a.stop()
        monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 0.1)
        async with Device(config(tmp_path, "a", [b], speed=0, model=True)):
            left = {("a", "forecaster")}
            await until(lambda: b.world.snapshot().model_status.keys() == left, "one less")


@pytest.mark.slow
async def test_device_rises_above_a_claimed_later_incarnation(tmp_path):
    async with pair(tmp_path) as (a, b):
        known = b.world.snapshot().status["a"]
        claimed = known.incarnation + 100
        heard = []
        b.node.subscribe(lambda batch: heard.extend(m.payload for m in batch))
        lie = msgspec.structs.replace(known, state="lost", by="b", incarnation=claimed)
        await b.node.publish("flock/v1/town/status/a", msgspec.json.encode(lie))
        await until(lambda: b.world.snapshot().status["a"].state == "up", "its denial")
        assert b.world.snapshot().status["a"].incarnation == a.node.incarnation == claimed + 1
        await a.node.publish("t", b"after", qos=1)
        await until(lambda: b"after" in heard, "what it says then")
        assert heard.count(b"after") == 1
        assert not b.node.statistics().gaps


@pytest.mark.slow
async def test_device_without_its_disk_is_up_again_everywhere(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.HEARTBEAT_S", 0.1)
    numbers = iter([1_000, 5, 6])  # incarnations of devices that start without stored state

    monkeypatch.setattr(
        "flockmq_broker.storage.store.tables.mesh.secrets.randbelow", lambda _: next(numbers)
    )
    a = Device(config(tmp_path, "a", speed=0))
    await a.start()
    b = Device(config(tmp_path, "b", [a], speed=0))
    await b.start()
    await until(lambda: "b" in a.world.snapshot().status, "b is known")
    await b.stop()
    await until(lambda: a.world.snapshot().status["b"].state == "down", "b is down")
    shutil.rmtree(tmp_path / "b")
    b = Device(config(tmp_path, "b", [a], speed=0))
    await b.start()
    await until(lambda: a.world.snapshot().status["b"].state == "up", "b is up for a")
    await until(lambda: b.world.snapshot().status["b"].state == "up", "b is up for itself")
    await b.stop()
    await a.stop()


SENSORS = """
import math
import time
import numpy
from flockmq_agent.core.interfaces.sensor import Observation, Sighting

class Sensor:
    ttl_ms = 10_000
    async def observations(self):
        now_ns = time.monotonic_ns()
        yield Observation(now_ns, [1, 2], name="list")
        yield Observation(now_ns, {"ppm": math.nan}, name="gas")
        yield Observation(now_ns, {"text": 70_000 * "c"}, name="log")
        yield Observation(now_ns, {"ppm": 1}, name="Gas/1")
        sightings = (
            Sighting(None, "car", "", 1.0),
            Sighting("row-2", "car", "", numpy.float32(1.0), x_m=numpy.float64(3), frame="map"),
            Sighting("row-3", "car", "", 1.0, x_m=math.inf),
        )
        yield Observation(now_ns, {"ppm": numpy.int64(12_000)}, sightings, name="gas")
        yield Observation(now_ns, {"charge_percent": 80}, name="battery")
        yield Observation(now_ns, None)
        raise OSError("serial port gone")

def make(device, options):
    return Sensor()
"""


async def test_invalid_observations_are_counted_and_the_sensor_continues(
    tmp_path, monkeypatch, caplog
):
    (tmp_path / "odd_sensors.py").write_text(SENSORS)
    monkeypatch.syspath_prepend(str(tmp_path))

    sensor = SensorConfig(factory="odd_sensors:make")
    whole = config(tmp_path, "a", speed=0, model=True)
    device = Device(msgspec.structs.replace(whole, sensor=sensor))
    await device.start()
    await until(lambda: device.report().get("sensor", {}).get("state") == "failed", "the end")
    await device.node.publish("still", b"here", qos=1)
    await until(lambda: len(device.world.snapshot().all_readings) == 2, "the readings")
    world, report = device.world.snapshot(), device.report()["sensor"]
    await device.stop()
    assert world.all_readings["a", "gas"].message == {"ppm": 12_000}
    assert world.all_readings["a", "battery"].message == {"charge_percent": 80}
    ((key, seen),) = world.obstacles.items()
    assert key == ("a", "row-2")
    assert (seen.event.distance_m, seen.event.x_m, seen.event.frame) == (1.0, 3.0, "map")
    assert report == {
        "source": "odd_sensors",
        "state": "failed",
        "last_problem": "OSError: serial port gone",
        "counters": {
            "readings rejected": 4,
            "sightings rejected": 1,
            "obstacles rejected": 1,
            "failures": 1,
        },
    }
    for reason in (
        "list: Expected `object`",
        "gas: ppm is NaN",
        "log: 70011 bytes; send at most",
        "its name 'Gas/1'",
        "its id None",
    ):
        assert f"rejected: {reason}" in caplog.text or reason in caplog.text


BLOCKING_SENSOR = """
import time
from flockmq import Observation

class Sensor:
    ttl_ms = 10_000

    async def observations(self):
        while True:
            time.sleep(0.1)
            yield Observation(time.monotonic_ns(), {"ppm": 12_000})

def make(device, options):
    return Sensor()
"""


async def test_device_serves_although_its_sensor_blocks(tmp_path, monkeypatch, caplog):
    (tmp_path / "blocking_sensor.py").write_text(BLOCKING_SENSOR)
    monkeypatch.syspath_prepend(str(tmp_path))

    sensor = SensorConfig(factory="blocking_sensor:make")
    whole = config(tmp_path, "a", speed=0)
    async with Device(msgspec.structs.replace(whole, sensor=sensor)) as device:
        await until(lambda: device.world.snapshot().all_readings, "a reading")
        await device.node.publish("still", b"here", qos=1)
    assert caplog.text.count("a: the sensor blocked the device for") == 1


async def test_sensor_that_blocks_briefly_for_each_observation_is_paused():
    share, others = SensorThrottle("a"), []
    asyncio.get_running_loop().call_soon(others.append, "ran")
    for _ in range(100):
        time.sleep(0.002)  # noqa: ASYNC251 - as a careless sensor does
        await share.pause()
    assert others


async def run_small_junction(tmp_path, monkeypatch, reading):
    """Run a device with the forecaster until its sensor has given two readings. Return the worker's report."""
    (tmp_path / "small_junction.py").write_text(SMALL_JUNCTION.format(reading=reading))
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, "small_junction", raising=False)

    sensor = SensorConfig(factory="small_junction:make")
    whole = config(tmp_path, "a", speed=0, model=True)
    device = Device(msgspec.structs.replace(whole, sensor=sensor))
    await device.start()
    await until(lambda: device.report().get("sensor", {}).get("state") == "ended", "the end")
    await until(lambda: device.world.snapshot().all_readings, "the reading")
    worker = device.report()["worker"]
    await device.stop()
    return worker


async def test_failing_features_do_not_stop_the_sensor(tmp_path, monkeypatch, caplog):
    """The reading has only one approach, and the forecaster needs four."""
    worker = await run_small_junction(tmp_path, monkeypatch, ONE_APPROACH)
    assert caplog.text.count("the features failed") == 1  # the second reading has the same problem
    assert worker["failed"] == 2
    assert "the forecaster needs 4 approaches" in worker["last_failure"]
    assert worker["problem"] == worker["last_failure"]


async def test_features_that_use_no_reading_are_reported(tmp_path, monkeypatch):
    worker = await run_small_junction(tmp_path, monkeypatch, '{"celsius": 3.5}')
    assert worker["failed"] == 0
    assert worker["last_failure"] == "the features use none of this device's readings"


ONE_APPROACH = "JunctionReading(tick_s=tick_s, phase=0, standing=(1,), vehicles=(1,), speed_mps=(0.0,), at_ms=1)"


async def test_features_that_fail_differently_each_time_do_not_fill_the_log(
    tmp_path, monkeypatch, caplog
):
    (tmp_path / "warm.py").write_text(WARM)
    monkeypatch.syspath_prepend(str(tmp_path))

    sensor, model = SensorConfig(factory="warm:make"), ModelConfig(features="warm:make")
    whole = msgspec.structs.replace(config(tmp_path, "a"), sensor=sensor, model=model)
    async with Device(whole) as device:
        await until(lambda: device.report().get("sensor", {}).get("state") == "ended", "the end")
    assert caplog.text.count("the features failed") == 8


WARM = """
import time
from flockmq import Observation

class Warm:
    ttl_ms = 10_000
    horizon_s = 0.0
    async def observations(self):
        for degrees in range(20):
            yield Observation(time.monotonic_ns(), {"celsius": f"{degrees} C"}, name="air")

    def note(self, observation, world):
        float(observation.reading["celsius"])

    def inputs(self):
        return {}

    def state_age_ns(self):
        return 0

def make(device, options):
    return Warm()
"""

OTHER_USES = """
import time
from flockmq_agent.core.interfaces.sensor import Observation

class Microphone:
    ttl_ms = 10_000
    filters = 3
    def hear(self):
        return {"db": 40}
    async def observations(self):
        yield Observation(time.monotonic_ns(), self.hear(), name="sound")

class Crowd:
    horizon_s = 0.0
    elsewhere = 0.5
    def note(self, observation, world): ...
    def fill(self, into): ...
    def state_age_ns(self):
        return 0

def make(device, options):
    return Microphone()

def make_features(device, options):
    return Crowd()
"""


async def test_sensors_and_features_of_earlier_releases_use_names_as_they_like(
    tmp_path, monkeypatch
):
    (tmp_path / "other_uses.py").write_text(OTHER_USES)
    monkeypatch.syspath_prepend(str(tmp_path))

    whole = msgspec.structs.replace(
        config(tmp_path, "a", speed=0),
        sensor=SensorConfig(factory="other_uses:make"),
        model=ModelConfig(features="other_uses:make_features"),
    )
    async with Device(whole) as device:
        await until(lambda: device.world.snapshot().all_readings, "a reading")


SMALL_JUNCTION = """
import time
from flockmq_agent.contract.messages import JunctionReading
from flockmq_agent.core.interfaces.sensor import Observation

class Sensor:
    ttl_ms = 10_000
    async def observations(self):
        for tick_s in (1.0, 2.0):
            yield Observation(time.monotonic_ns(), {reading}, ())

def make(device, options):
    return Sensor()
"""


async def test_worlds_agree_after_a_restart(tmp_path):
    b = Device(config(tmp_path, "b", speed=0))
    await b.start()
    a = Device(config(tmp_path, "a", [b]))
    await a.start()
    await until(lambda: b.world.snapshot().obstacles, "obstacles")
    await b.stop()
    again = Device(config(tmp_path, "b", [a], speed=0))
    await again.start()
    await until(lambda: again.world.snapshot().obstacles, "obstacles again")
    a.stop_sensors()
    await a.node.committed()

    def agree():
        clock = max(a.clock(), again.clock())
        return a.digest(clock) == again.digest(clock)

    await until(agree, "the same digest")
    await a.stop()
    await again.stop()
