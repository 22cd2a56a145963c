"""A robot requires the programs of its own device that feed it, and their failure never makes it faster."""

import asyncio
import json
import socket
import time
from contextlib import asynccontextmanager

import aiomqtt
import pytest

import flockmq
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.world.state.own_programs import OBSTACLES
from tests.features.hall.commands.robots import controller, curve_settings, status

FULL, CRAWL = 1.5, 0.2
AGENT = "local/flockmq/agent/"
REPORT = "local/flockmq/obstacle/anna/report"
PERSON = {"kind": "person", "x_m": 0.5, "y_m": 0}


def settings(**command):
    config = curve_settings(**command)
    config["floor"]["observers"] = {"lidar": {"range_m": 8}}
    return config


async def scan(robot):
    while True:
        await robot.publish("local/flockmq/scan/lidar", [])
        await asyncio.sleep(0.1)


@asynccontextmanager
async def driving(**command):
    """Yield a fleet, its robot at full speed, and the robot's motor."""
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(settings(**command))
        fleet.run("r1", scan)
        async with controller(robot, "speed") as motor:
            await motor.gets(FULL)
            yield fleet, robot, motor


async def report(robot, ttl_s=1):
    await robot.publish(REPORT, PERSON | {"ttl_s": ttl_s})


async def report_raw(robot):
    event = PERSON | {"state": "present", "approach": "", "distance_m": 0, "version": 1}
    event |= {"ttl_ms": 1_000, "at_ms": int(time.time() * 1000)}
    await robot.publish("flock/v1/home/obstacle/r1/anna", event)


async def report_shared(robot):
    await robot.publish(REPORT, PERSON | {"ttl_s": 1, "shared": True})


async def shorten(robot):
    await report(robot, ttl_s=60)
    await report(robot)


@pytest.mark.virtual_time
@pytest.mark.parametrize("command", [{}, {"watched": {"range_m": 3}}], ids=["", "watched"])
@pytest.mark.parametrize("way", [report, report_raw, report_shared, shorten])
@pytest.mark.long_cases
async def test_robot_is_no_faster_while_its_reporter_hangs(way, command):
    async with driving(**command) as (_, robot, motor):
        await way(robot)
        await robot.heartbeat("Sonar")
        await motor.gets(0)
        motor.got.clear()
        await asyncio.sleep(20)
        assert set(motor.got) == {0}
        assert f"publish an empty message on {AGENT}Sonar/goodbye" in status(robot)["why"]
        await robot.heartbeat("Sonar")
        await motor.gets(FULL)


@pytest.mark.virtual_time
async def test_silence_of_a_living_reporter_means_a_clear_path():
    async with driving() as (_, robot, motor):
        await robot.heartbeat("sonar")
        await report(robot)
        await motor.gets(0)
        await asyncio.sleep(2)
        await robot.heartbeat("sonar")
        await motor.gets(FULL)
        motor.got.clear()
        for _ in range(5):
            await asyncio.sleep(4)
            await robot.heartbeat("sonar")
        assert set(motor.got) == {FULL}
        await motor.gets(CRAWL)
        await robot.goodbye("sonar")
        await motor.gets(FULL)


@pytest.mark.virtual_time
@pytest.mark.parametrize("program", ["reporter", "scanner"])
@pytest.mark.slow_cases
async def test_program_that_does_not_return_after_a_restart_is_required_until_its_goodbye(program):
    async with driving() as (fleet, robot, _):
        if program == "reporter":
            await robot.heartbeat("sonar", timeout_s=600)
            await report(robot)
        else:
            await robot.publish("local/flockmq/scan/sonar", [])
        await asyncio.sleep(10)
        await fleet.kill("r1")
        await fleet.restart("r1")
        async with controller(robot := fleet.device("r1"), "speed") as motor:
            await asyncio.sleep(10)
            assert max(motor.got) <= CRAWL
            assert f"{AGENT}sonar/goodbye" in status(robot)["why"]
            await robot.goodbye("sonar")
            await motor.gets(FULL)


@pytest.fixture
async def robot(tmp_path):
    async with flockmq.Device(
        settings() | {"state": str(tmp_path), "broker": {"port": 0}}
    ) as device:
        yield device


def client(robot, **options):
    return aiomqtt.Client("127.0.0.1", robot.port, **options)


def missed(robot, subject=OBSTACLES):
    """Return the names of the agents whose failure stops the robot."""
    return [why.split()[2].rstrip(",") for why in robot.world.own_programs.failures(subject)]


async def work(mqtt, *topics):
    for topic in topics:
        payload = json.dumps(PERSON) if topic == REPORT else "1" * topic.endswith("add")
        await mqtt.publish(topic, payload, qos=1)


async def exit_after(robot, name, *topics):
    """Run an agent that publishes on some topics between two heartbeats, and exits without a goodbye."""
    async with client(robot) as mqtt:
        await work(mqtt, f"{AGENT}{name}/heartbeat", *topics, f"{AGENT}{name}/heartbeat")
    await until(lambda: not robot.node.clients.list_clients(), "the end of the connection")


async def test_only_the_agent_that_has_written_an_input_is_required(robot):
    async with client(robot) as logger:
        await work(logger, f"{AGENT}logger/heartbeat", f"{AGENT}logger/heartbeat")
        async with client(robot) as sonar:  # it reports before its first heartbeat
            await work(sonar, REPORT, f"{AGENT}sonar/heartbeat", f"{AGENT}sonar/heartbeat")
    await exit_after(robot, "planner", "local/flockmq/set/tasks/add")
    await exit_after(robot, "scout", REPORT)
    assert sorted(missed(robot)) == ["scout", "sonar"]
    assert (missed(robot, "set/tasks"), missed(robot, "set/other")) == (["planner"], [])
    await robot.goodbye("scout")
    assert missed(robot) == ["sonar"]


async def test_agent_may_report_through_a_second_connection(robot):
    async with client(robot) as first, client(robot) as second:
        await work(first, f"{AGENT}sonar/heartbeat", f"{AGENT}sonar/heartbeat")
        await work(second, REPORT)
        assert not missed(robot)
    await until(lambda: missed(robot) == ["sonar"], "the stop")


async def test_will_is_no_goodbye_of_a_required_agent(robot):
    will = aiomqtt.Will(f"{AGENT}sonar/goodbye", "offline")
    async with robot.messages(will.topic) as wills, client(robot, will=will) as sonar:
        await work(sonar, f"{AGENT}sonar/heartbeat", REPORT)
        sonar._client.socket().shutdown(socket.SHUT_RDWR)  # a crash sends no DISCONNECT
        await anext(wills)
        assert missed(robot) == ["sonar"]
        with pytest.raises(aiomqtt.MqttError):
            await anext(sonar.messages)
        assert sonar._disconnected.exception()


@pytest.mark.slow
async def test_python_program_is_required_unlike_its_neighbour(robot):
    def run(name):
        with flockmq.connect(f"127.0.0.1:{robot.port}") as fleet:
            fleet.heartbeat(name, timeout_s=600)
            if name == "sonar":
                fleet.report_obstacle("anna", "person", 3, 0)

    for name in ("logger", "sonar"):
        await asyncio.to_thread(run, name)
    await until(lambda: missed(robot) == ["sonar"], "the stop")


def report_anonymously(robot, **keys):
    payload = json.dumps(PERSON | {"x_m": 6} | keys).encode()
    robot.node.operations.apply(REPORT, payload, "client mosq-1", is_awaited=False)


async def is_required(robot, name):
    await robot.publish(f"{AGENT}{name}/restarting", "")
    return name in missed(robot)


@pytest.mark.virtual_time
@pytest.mark.parametrize("end", ["expiry", "removal"])
@pytest.mark.slow_cases
async def test_unknown_reporter_requires_agents_until_a_heartbeat_after_its_obstacle(end):
    async with driving() as (_, robot, _):
        for name in ("first", "second"):
            await robot.heartbeat(name, timeout_s=600)
        report_anonymously(robot, ttl_s=8 if end == "expiry" else 600)
        await asyncio.sleep(7)
        await robot.heartbeat("first", timeout_s=600)
        assert await is_required(robot, "first")
        if end == "removal":
            await robot.publish(REPORT.replace("report", "remove"), "")
        await asyncio.sleep(2)
        await robot.heartbeat("first", timeout_s=600)
        assert not await is_required(robot, "first")
        assert await is_required(robot, "second")
        await robot.heartbeat("second", timeout_s=600)
        assert not await is_required(robot, "second")


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_unknown_reporter_requires_agents_across_a_restart_only_while_its_obstacle_lasts():
    async with driving() as (fleet, robot, _):
        await robot.heartbeat("logger", timeout_s=600)
        report_anonymously(robot, ttl_s=20)
        for wait_s, expected in ((3, True), (20, False), (3, False)):
            await asyncio.sleep(wait_s)
            await fleet.kill("r1")
            await fleet.restart("r1")
            await (robot := fleet.device("r1")).heartbeat("logger", timeout_s=600)
            assert await is_required(robot, "logger") == expected


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_refused_report_requires_nobody():
    async with driving() as (_, robot, _):
        await robot.heartbeat("logger", timeout_s=600)
        payload = b'{"kind": "rock", "lat": 48, "lon": 11}'  # the floor has no origin
        with pytest.raises(OperationRefused):
            robot.node.operations.apply(REPORT, payload, "client mosq-1", is_awaited=False)
        assert not await is_required(robot, "logger")
