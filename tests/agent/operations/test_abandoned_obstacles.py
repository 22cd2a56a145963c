"""The obstacles of a client that ends without a DISCONNECT stay on its robot's map."""

import asyncio
import json
import time
from contextlib import asynccontextmanager

import pytest

import flockmq
from flockmq.testing import LocalFleet, until
from flockmq_agent.operations import abandoned_obstacles
from flockmq_agent.world.floor.state import stand_in_id
from flockmq_broker.mqtt import packets
from tests.features.hall.commands.robots import controller, curve_settings

FULL = 1.5
OBSTACLE = "local/flockmq/obstacle/"
NAMED = ["the obstacle Ahead, a rock at (0.5, 0.0), no longer expires"]


def settings():
    config = curve_settings(input={"nearest": ["person", "rock"]})
    config["floor"]["observers"] = {"lidar": {"range_m": 8}}
    return config


def payload(**keys):
    return json.dumps({"kind": "rock", "x_m": 0.5, "y_m": 0, "ttl_s": 2} | keys).encode()


def report(robot, name="Ahead", sender="sonar", **keys):
    topic = f"{OBSTACLE}{name}/report"
    robot.node.operations.apply(topic, payload(**keys), f"client {sender}", is_awaited=False)


def kill(robot, sender="sonar"):
    robot.node.operations.on_client_end(f"client {sender}", True)


def named(robot):
    return [each["what"] for each in robot.report()["problems"] if each["kind"] == "lost_object"]


def obstacles(device):
    device.world.expire_until(time.monotonic_ns())
    return [seen.name for seen in device.world.snapshot().obstacles.values()]


async def scan(robot):
    while True:
        await robot.publish("local/flockmq/scan/lidar", [])
        await asyncio.sleep(0.2)


@asynccontextmanager
async def stopped(**keys):
    """Yield a fleet, a robot that stands at the obstacle of a client that was killed long ago, and its motor."""
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(settings())
        await fleet.add_device({"device": "r2"})
        fleet.run("r1", scan)
        async with controller(robot, "speed") as motor:
            await motor.gets(FULL)
            report(robot, **keys)
            kill(robot)
            await motor.gets(0)
            motor.got.clear()
            await asyncio.sleep(8)
            assert set(motor.got) == {0}
            yield fleet, robot, motor


async def release(fleet):
    await fleet.device("r1").publish("local/flockmq/release", "now")


async def remove(fleet):
    await fleet.device("r1").publish(f"{OBSTACLE}Ahead/remove", "")


async def remove_by_object_id(fleet):
    (key,) = fleet.device("r1").world.snapshot().obstacles
    await fleet.device("r1").publish(f"{OBSTACLE}{stand_in_id(key)}/remove", "")


async def report_again(fleet):
    report(fleet.device("r1"), sender="other")


async def report_briefly(fleet):
    report(fleet.device("r1"), sender="other", ttl_s=0.1)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "way", [release, remove, remove_by_object_id, report_again, report_briefly]
)
@pytest.mark.slow_cases
async def test_robot_stays_stopped_until_the_obstacle_is_released_removed_or_reported(way):
    async with stopped() as (fleet, robot, motor):
        assert (named(robot), obstacles(fleet.device("r2"))) == (NAMED, [])
        await way(fleet)
        await motor.gets(FULL)
        await until(lambda: not named(robot), "the end of the problem")
        await fleet.kill("r1")
        await fleet.restart("r1")
        assert obstacles(fleet.device("r1")) == []


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_person_can_be_removed_too():
    async with stopped(kind="person") as (fleet, _, motor):
        await remove(fleet)
        await motor.gets(FULL)


@pytest.mark.virtual_time
@pytest.mark.slow
@pytest.mark.parametrize(("device", "verb"), [("r2", "report"), ("r2", "remove"), ("r1", "remove")])
async def test_shared_obstacle_is_ended_at_any_device(device, verb):
    async with stopped(shared=True) as (fleet, robot, motor):
        text = payload(shared=True) if verb == "report" else b""
        await fleet.device(device).publish(f"{OBSTACLE}Ahead/{verb}", text)
        await motor.gets(FULL)
        await until(lambda: not named(robot), "the end of the problem")


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_neither_a_returning_client_nor_a_restart_ends_it():
    async with stopped() as (fleet, robot, _):
        report(robot, "behind", x_m=-5)
        await asyncio.sleep(4)
        assert obstacles(robot) == ["Ahead"]
        await fleet.kill("r1")
        await fleet.restart("r1")
        async with controller(robot := fleet.device("r1"), "speed") as motor:
            await asyncio.sleep(8)
            assert (set(motor.got), named(robot)) == ({0}, NAMED)
            await remove(fleet)
            await motor.gets(FULL)


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_only_the_last_living_reports_of_the_failed_client_stay(monkeypatch):
    monkeypatch.setattr(abandoned_obstacles, "REPORTED_OBSTACLES_MAX", 6)
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(settings())
        report(robot, "expired", ttl_s=0.1)
        report(robot, "shortened", ttl_s=60)
        for name in ("shortened", "removed", "taken-over"):
            report(robot, name)
        report(robot, "taken-over", sender="other")
        await asyncio.sleep(0.2)
        await robot.publish(f"{OBSTACLE}removed/remove", "")
        kill(robot)
        await asyncio.sleep(5)
        assert obstacles(robot) == ["shortened"]
        for number in range(6):
            report(robot, f"n{number}")
        kill(robot)
        await asyncio.sleep(5)
        assert sorted(obstacles(robot)) == [f"n{number}" for number in range(6)]


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_rover_without_a_map_can_be_released(tmp_path):
    (tmp_path / "rover.toml").write_text("")
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "r1", "swarm": str(tmp_path)})
        report(robot)
        kill(robot)
        await asyncio.sleep(3)
        assert obstacles(robot) == ["Ahead"]
        await release(fleet)
        await until(lambda: not obstacles(robot), "the end of the obstacle")


@pytest.mark.virtual_time
async def test_device_that_is_no_robot_keeps_nothing():
    async with LocalFleet() as fleet:
        gateway = await fleet.add_device({"device": "gateway"})
        report(gateway)
        kill(gateway)
        await asyncio.sleep(3)
        assert obstacles(gateway) == []


@asynccontextmanager
async def connection(robot, *messages):
    """Yield the writer of a client that has published some messages. It ends without a DISCONNECT."""
    reader, writer = await asyncio.open_connection("127.0.0.1", robot.port)
    writer.write(packets.encode_connect("sonar", 60))
    for topic, text in messages:
        writer.write(packets.publish_frames(packets.string_field(topic), [text]))
    writer.write(packets.PINGREQ_PACKET)
    await reader.readuntil(packets.PINGRESP_PACKET)
    try:
        yield writer
    finally:
        writer.close()
        await writer.wait_closed()
    await until(lambda: not robot.node.clients.list_clients(), "the end of the connection")


def reported(name):
    return f"{OBSTACLE}{name}/report", payload(ttl_s=600)


def abandoned(robot):
    """Return the obstacles that would stay if their TTL were over."""
    robot.world.expire_until(time.monotonic_ns() + 10**12)
    return sorted(obstacles(robot))


async def test_only_an_end_without_disconnect_or_heartbeats_counts(tmp_path):
    event = {"state": "present", "approach": "", "distance_m": 0, "version": 1, "ttl_ms": 600_000}
    raw = "flock/v1/home/obstacle/r1/raw", payload(**event, at_ms=int(time.time() * 1000))
    config = settings() | {"state": str(tmp_path), "broker": {"port": 0}}
    async with flockmq.Device(config) as robot:
        async with connection(robot, reported("proper")) as writer:
            writer.write(packets.DISCONNECT_PACKET)
        async with connection(robot, reported("broken"), raw):  # with the same client id
            pass
        async with connection(robot, ("local/flockmq/agent/a/heartbeat", b""), reported("agent")):
            pass
        await robot.goodbye("a")
        await until(lambda: len(obstacles(robot)) == 4, "the obstacles")
        async with connection(robot, reported("at-the-stop")):
            await robot.stop()
    async with flockmq.Device(config) as robot:
        await until(lambda: len(obstacles(robot)) == 5, "the stored obstacles")
        assert abandoned(robot) == ["broken", "raw"]
