"""Operations from MQTT clients at both ports and from `flockmq.connect`, on real sockets."""

import asyncio
import json

import aiomqtt
import pytest

import flockmq
from flockmq.device import Device
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.ports import free_ports
from tests.support.power import Disk, FullDisk
from tests.support.waiting import until

LOCAL = "local/flockmq/"
ROCK = '{"kind": "rock", "x": 3, "y": 1}'
OPERATIONS = {
    "count/rocks/add": "5",
    "set/tasks/add": "dig",
    "obstacle/a/report": ROCK,
    "agent/driver/heartbeat": "600",
}


def device_at(folder, **tables):
    return Device({"device": "r1", "state": str(folder), "broker": {"port": 0}} | tables)


def shown(device):
    """Return which of OPERATIONS a device shows."""
    world = device.world.snapshot()
    has = (
        world.counts.get("rocks") == 5,
        world.sets.get("tasks") == {"dig"},
        world.obstacles,
        world.agents(0),
    )
    return [topic for topic, is_there in zip(OPERATIONS, has, strict=True) if is_there]


async def next_value(client, topic):
    async with asyncio.timeout(30):
        while (message := await anext(client.messages)).topic.value != LOCAL + topic:
            pass
    return json.loads(message.payload)


@pytest.mark.slow
@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize("is_amqtt", [False, True])
async def test_client_subscribes_to_the_empty_value_and_gets_each_change(tmp_path, is_amqtt, qos):
    free = free_ports(1)
    async with device_at(tmp_path, **({"amqtt": {"port": free}} if is_amqtt else {})) as device:
        port = free if is_amqtt else device.port
        rock = {"device": "r1", "id": "a", "kind": "rock", "x_m": 3, "y_m": 1, "frame": "map"}
        async with aiomqtt.Client("127.0.0.1", port) as client:
            for (topic, payload), (value, empty, changed) in zip(OPERATIONS.items(), [
                ("count/rocks", 0, 5), ("set/tasks", [], ["dig"]), ("obstacles", [], [rock]),
                ("agents", {}, {"r1/driver": "up"}),
            ], strict=True):  # fmt: skip
                await client.subscribe(LOCAL + value)
                assert await next_value(client, value) == empty
                await client.publish(LOCAL + topic, payload, qos=qos)
                assert await next_value(client, value) == changed
            await client.publish(LOCAL + "obstacle/a/remove", qos=qos)
            assert await next_value(client, "obstacles") == []


@pytest.mark.slow
@pytest.mark.parametrize("topic", OPERATIONS)
async def test_acknowledged_operation_survives_a_power_cut(tmp_path, monkeypatch, topic):
    disk = Disk(monkeypatch, tmp_path / "state")
    async with (
        device_at(tmp_path / "state") as device,
        aiomqtt.Client("127.0.0.1", device.port) as client,
    ):
        await client.publish(LOCAL + topic, OPERATIONS[topic], qos=1)
        disk.cut_power(tmp_path / "after").thing.close()
    async with device_at(tmp_path / "after") as device:
        await until(lambda: shown(device) == [topic], "the operation's effect")


@pytest.mark.slow
async def test_operation_is_not_acknowledged_while_the_disk_is_full(tmp_path, monkeypatch):
    async with device_at(tmp_path) as device, aiomqtt.Client("127.0.0.1", device.port) as client:
        disk = FullDisk(monkeypatch, tmp_path)
        disk.room = 0
        adding = asyncio.create_task(
            client.publish(LOCAL + "count/rocks/add", "5", qos=1, timeout=60)
        )
        await until(lambda: device.node.statistics().commits_failed > 1, "failed commits")
        assert not adding.done()
        disk.room = None
        await adding
        assert shown(device) == ["count/rocks/add"]


@pytest.mark.slow
async def test_script_leaves_its_operations_with_the_device_and_status_shows_them(tmp_path, call):
    def script(port):
        with flockmq.connect(f"127.0.0.1:{port}") as fleet:
            fleet.add_to_count("rocks", 5)
            for name in "dig", "done":
                fleet.add_to_set("tasks", name)
                fleet.report_obstacle(name, "rock", 3, 1)
                fleet.heartbeat(name, timeout_s=600)
            fleet.remove_from_set("tasks", "done")
            fleet.remove_obstacle("done")
            fleet.goodbye("done")
            with pytest.raises(ValueError, match="flockmq itself counts obstacles"):
                fleet.add_to_count("obstacles")
            with pytest.raises(ValueError, match="whole number"):
                fleet.add_to_count("rocks", 0.5)

    async with device_at(
        tmp_path, rule=[{"name": "r", "when": "retained/goal", "above": 9}]
    ) as device:
        await asyncio.to_thread(script, device.port)
        await device.publish("goal", 7, qos=1, retain=True)
        await until(lambda: shown(device) == list(OPERATIONS), "all effects")
        _, printed, _ = await asyncio.to_thread(
            call, "status", "--world", "--port", str(device.port)
        )
    for line in (
        "agent r1/dig: up",
        "rocks, total: 5",
        "set tasks: dig\n",
        "retained goal: 7",
        "rock",
    ):
        assert line in printed
    assert "done" not in printed


@pytest.mark.slow
async def test_script_with_an_identity_operates_under_its_own_name(tmp_path):
    identities = FleetIdentities(tmp_path / "fleet")

    def script(port):
        with flockmq.connect(
            f"127.0.0.1:{port}", identity=identities.join("desk"), timeout=60
        ) as fleet:
            fleet.report_obstacle("b", "rock", 3, 1)
            with pytest.raises(ValueError, match="reported by r1"):
                fleet.remove_obstacle("a")

    tls = {"identity": str(identities.join("r1")), "host": "127.0.0.1", "port": 0}
    async with device_at(tmp_path / "state", tls=tls, discovery={"mdns": False}) as device:
        await device.report_obstacle("a", "rock", 1, 1)
        await asyncio.to_thread(script, device.node.link_port)
        obstacles = device.world.snapshot().obstacles.values()
        assert [each.event.reported_by for each in obstacles] == ["r1", "desk"]


@pytest.mark.slow
async def test_script_uses_tables_and_typed_names_and_status_shows_them(tmp_path, call):
    def script(port):
        with flockmq.connect(f"127.0.0.1:{port}") as fleet:
            fleet.put_record("old", "k")
            fleet.clear_table("old")
            for number in range(11):
                fleet.put_record("[b]Kühe", f"DE {number:02}", {"kg": number}, ttl_s=600)
            fleet.remove_record("[b]Kühe", "DE 00")
            fleet.set_count("Kühe", 30)
            fleet.report_obstacle("Tür", "gate", lat=48, lon=11, shared=True, width_m=2)
            fleet.publish("flock/v1/home/sensor/r1/Temp_1", {"c": 21})
            with pytest.raises(ValueError, match="ttl_s cannot be added"):
                fleet.put_record("t", "k", 4, ttl_s=5)
        with flockmq.connect(f"127.0.0.1:{port}") as fleet:
            return fleet.records("old"), fleet.records("[b]Kühe")

    rule = {"name": "r", "when": "count/Kühe", "above": 9}
    async with device_at(tmp_path, floor={"origin": [48, 11]}, rule=[rule]) as device:
        cleared, cows = await asyncio.to_thread(script, device.port)
        assert (cleared, len(cows), cows["DE 10"]) == ({}, 10, {"kg": 10, "ttl_s": 600})
        assert device.readings["r1", "Temp_1"] == {"c": 21}
        (gate,) = device.world.snapshot().obstacles.values()
        assert (gate.name, gate.event.further_fields["width_m"]) == ("Tür", 2)
        await until(lambda: device.world.snapshot().alerts, "the alert")
        _, printed, _ = await asyncio.to_thread(
            call, "status", "--world", "--port", str(device.port)
        )
    for line in (
        "Kühe, total: 30",
        "alert r: fleet/Kühe was 30",
        "table [b]Kühe: 10 records\n",
        '  DE 01: {"kg":1,"ttl_s":600}\n',
        "  2 more on flock/v1/home/table/[b]Kühe/+\n",
        "Temp_1",
    ):
        assert line in printed
    assert "table old" not in printed
