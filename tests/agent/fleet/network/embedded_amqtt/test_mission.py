"""A fleet whose programs use only amqtt's ports, with real clients and real time."""

import asyncio
import contextlib
import json
import shutil
import subprocess
import sys

import aiomqtt
import paho.mqtt.client as paho
import pytest

from tests.agent.fleet.network.embedded_amqtt.devices import (
    FULL,
    ROBOT,
    client_at,
    configured,
    device_with,
    port_of,
    pose,
    publish,
    repeating,
    scan,
)
from tests.agent.fleet.stop_signal.robots import with_permit
from tests.agent.models.devices import JUNCTION
from tests.agent.models.follow import good
from tests.broker.optional.bridge.brokers import Cable
from tests.support import program, releases
from tests.support.ports import free_ports
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

MODEL = {"name": "occupancy", "unsigned": True} | JUNCTION


@contextlib.contextmanager
def paho_at(device, *topic_filters):
    client, got = paho.Client(paho.CallbackAPIVersion.VERSION2), []
    client.on_connect = lambda *_: client.subscribe([(each, 1) for each in topic_filters])
    client.on_message = lambda _, __, message: got.append((message.topic, message.payload))
    client.connect("127.0.0.1", port_of(device))
    client.loop_start()
    try:
        yield lambda topic: [payload for each, payload in got if each == topic]
    finally:
        client.disconnect()
        client.loop_stop()


async def mosquitto_sub(device, topic):
    command = ["mosquitto_sub", "-p", str(port_of(device)), "-C", "1", "-N", "-t", topic]
    return await asyncio.to_thread(subprocess.check_output, command, timeout=DEADLINE_S)


async def command_at(device, *words, **options):
    return await asyncio.to_thread(output_of, *words, "-p", port_of(device), **options)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("mosquitto_sub"), reason="needs mosquitto_sub")
async def test_mission_survives_a_split_a_restart_and_a_rollout(tmp_path):
    good(tmp_path / "models")
    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        camera = await enter(device_with(tmp_path, "camera", floor={"pose": [0, 0, 0]}))
        cable = await enter(Cable(camera))
        near = [{"name": "camera", "host": "127.0.0.1", "port": cable.port}]
        robot = await enter(with_permit(device_with(tmp_path, "robot", neighbour=near, **ROBOT)))
        desk_tables = {"neighbour": [{"name": "robot", "host": "127.0.0.1", "port": robot.port}]}
        desk = await enter(device_with(tmp_path, "desk", model=MODEL, **desk_tables))
        people = []
        await enter(repeating(await enter(client_at(camera)), lambda: scan(*people)))
        await enter(repeating(await enter(client_at(robot)), lambda: pose("robot")))
        program_at_camera = await enter(aiomqtt.Client("127.0.0.1", port_of(camera)))
        got = stack.enter_context(paho_at(robot, "speed", "beat", "door"))
        await until(lambda: got("speed")[-1:] == [FULL], "full speed")
        people.append(0.5)
        await until(lambda: got("speed")[-1] == b"0.0", "braking for the camera's person")
        assert json.loads(await mosquitto_sub(desk, "flock/v1/home/obstacle/camera/+"))

        await program_at_camera.publish("door", "1", 1, retain=True)
        await until(lambda: got("door"), "the first value")
        cable.cut()
        await until(lambda: "camera" not in robot.node.links.reachable(), "the split")
        for payload in "23":
            await program_at_camera.publish("beat", "old")
            await program_at_camera.publish("door", payload, 1, retain=True)
        await desk.stop()
        cable.mend()
        desk = await enter(device_with(tmp_path, "desk", model=MODEL, **desk_tables))
        await until(lambda: desk.node.retained_value("door") == b"3", "the value at the desk")
        await program_at_camera.publish("beat", "new")
        await until(lambda: got("beat"), "a new beat")

        package = tmp_path / "models" / "occupancy-1"
        await command_at(camera, "model", "publish", package, "--wait-for", 1)
        devices = camera, robot, desk
        assert {await mosquitto_sub(each, "door") for each in devices} == {b"3"}
        versions = {await mosquitto_sub(each, "flock/v1/home/model/occupancy") for each in devices}
        assert len(versions) == 1
        assert got("beat") == [b"new"]
        assert got("door") in ([b"1", b"2", b"3"], [b"1", b"3"])


@pytest.mark.parametrize("has_login", [False, True])
async def test_status_works_at_amqtts_port(tmp_path, has_login, caplog):
    (password := tmp_path / "password").write_text("correct horse")
    password.chmod(0o600)
    login = ["--user", "anna", "--password-file", password] * has_login
    async with device_with(tmp_path) as device:
        assert json.loads(await command_at(device, "status", "--json", *login))["device"] == "a"
    assert not [each for each in caplog.records if each.name.startswith("amqtt")]


async def test_backlog_of_the_bridge_of_release_0_6_is_delivered(tmp_path):
    env = releases.environment("0.6.0", tmp_path / "old")
    port = free_ports(1)
    (tmp_path / "old.yaml").write_text(configured(port=port))
    (config := tmp_path / "device.toml").write_text(
        'device = "a"\nstate = "a"\n[broker]\nport = 0\n'
        '[amqtt]\nconfig_file = "old.yaml"\nmessages_s = 0.1\nout = [{ filter = "t" }]\n'
    )
    command = [sys.executable, "-P", "-m", "flockmq"]
    with program.device(config, program=command, env=env, cwd=tmp_path) as (_, own_port, _):
        async with client_at(None, port=own_port) as sender:
            sender.send(*(publish("t", b"%d" % n, 1, packet_id=n + 1) for n in range(20)))
            await until(lambda: sender.acknowledged == 20, "the acknowledgements")
    async with device_with(tmp_path) as device, client_at(device, "t") as client:
        await until(lambda: b"19" in client.payloads("t"), "the backlog")
        assert client.payloads("t")[-18:] == [b"%d" % n for n in range(2, 20)]
        assert not any("bridge" in each for each in map(str, device.report()["problems"]))
