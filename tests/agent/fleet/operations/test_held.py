"""`set`, `clear` and removals wait until their device has caught up, and nothing else waits for them."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from flockmq.testing import network, until
from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.device import Device
from flockmq_agent.fleet.operations import held
from flockmq_broker.api.errors import StoreFailed
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.properties import SESSION_EXPIRY
from flockmq_broker.services.discovery.neighbourhood import Neighbourhood
from tests.agent.fleet.operations.swarm import LOCAL, merged, problems, send, swarm
from tests.broker.server.clients.client5 import client5, publish5

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

NEW_SHIFT = [
    ("count/deliveries/set", b"0"),
    ("table/jobs/clear", b""),
    ("set/tasks/remove", b"dig"),
    ("table/doors/gate/remove", b""),
]


async def work(store):
    await store.add_to_count("deliveries", 7)
    await store.add_to_set("tasks", "dig")
    await store.put_record("doors", "gate")
    for key in range(20):
        await store.put_record("jobs", str(key))


@asynccontextmanager
async def robot_that_has_just_started():
    """Yield a fleet whose robot has missed `work`, and gets its link at `heal`. The robot itself dials nobody."""
    async with swarm("store", "robot") as fleet:
        await asyncio.sleep(1)
        await fleet.kill("robot")
        await work(fleet.device("store"))
        fleet.cut("robot")
        await fleet.restart("robot")
        yield fleet


async def left_at_the_store(fleet):
    count = await merged(fleet, "store", "count/deliveries")
    store, tasks = fleet.device("store"), await merged(fleet, "store", "set/tasks")
    return count, list(store.records("jobs")), tasks, list(store.records("doors"))


def agent_of(fleet, **options):
    return client5(SimpleNamespace(broker=fleet.device("robot")), **options)


def publish_all(client, operations, qos):
    for number, (topic, payload) in enumerate(operations, 1):
        client.send(publish5(LOCAL + topic, payload, qos, packet_id=number))


def notes(fleet):
    listed = fleet.device("robot").report()["problems"]
    return [each["what"] for each in listed if each["kind"] == "partition"]


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_shift_that_begins_at_the_start_undoes_what_the_device_has_missed(qos):
    async with robot_that_has_just_started() as fleet:
        async with agent_of(fleet) as client:
            publish_all(client, NEW_SHIFT, qos)
            await asyncio.sleep(1)
        await fleet.heal()
        assert await left_at_the_store(fleet) == (0, [], [], [])
        assert not notes(fleet)


async def test_methods_wait_after_a_return_without_a_restart(monkeypatch):
    monkeypatch.setattr(network, "LATENCY_S", 0.05)
    async with swarm("store", "robot") as fleet:
        robot = fleet.device("robot")
        fleet.cut("robot")
        await asyncio.sleep(10)
        await work(fleet.device("store"))
        await asyncio.gather(
            fleet.heal(),
            robot.set_count("deliveries", 0),
            robot.clear_table("jobs"),
            robot.remove_from_set("tasks", "dig"),
            robot.remove_record("doors", "gate"),
        )
        assert await left_at_the_store(fleet) == (0, [], [], [])


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_operations_on_one_name_keep_their_order(qos):
    later = [("count/deliveries/add", b"2"), ("table/jobs/3/put", b"{}"), ("set/tasks/add", b"dig"),
             ("table/doors/gate/put", b"1")]  # fmt: skip
    async with robot_that_has_just_started() as fleet, agent_of(fleet) as client:
        publish_all(client, NEW_SHIFT + later, qos)
        await asyncio.sleep(1)
        await fleet.heal()
        assert await left_at_the_store(fleet) == (2, ["3"], ["dig"], ["gate"])
        assert [body[1] for _, _, body in await client.rest()] == [*range(1, 9)] * bool(qos)


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_other_operations_of_the_same_client_take_effect_at_once(qos):
    others = [("agent/driver/heartbeat", b""), ("obstacle/a/report", b'{"kind": "rock", "x": 3, "y": 1}'),
              ("count/other/add", b"1")]  # fmt: skip
    async with robot_that_has_just_started() as fleet, agent_of(fleet) as client:
        publish_all(client, NEW_SHIFT + others, qos)
        assert await merged(fleet, "robot", "agents") == {"robot/driver": "up"}
        assert len(await merged(fleet, "robot", "obstacles")) == 1
        assert await merged(fleet, "robot", "count/other") == 1
        assert [body[1] for _, _, body in await client.rest()] == [5, 6, 7] * bool(qos)


async def test_without_a_link_operations_act_as_in_a_partition_and_the_status_says_so():
    async with robot_that_has_just_started() as fleet:
        began_s = time.monotonic()
        for total in 10, 20, 30:
            await fleet.device("robot").set_count("deliveries", total)
        assert time.monotonic() - began_s == pytest.approx(CATCH_UP_S, abs=0.2)
        await fleet.heal()
        assert await merged(fleet, "store", "count/deliveries") == 37
        assert notes(fleet) == ["`set` on count/deliveries has acted as in a partition"]


async def test_device_without_neighbours_waits_for_nothing():
    async with swarm("robot") as fleet:
        await fleet.restart("robot")
        async with asyncio.timeout(held.POLL_S / 2):
            await fleet.device("robot").set_count("deliveries", 3)
        assert not notes(fleet)


async def test_only_device_of_a_fleet_with_mdns_is_in_no_partition(tmp_path, monkeypatch):
    monkeypatch.setattr(Neighbourhood, "_start_mdns", lambda _: asyncio.Event().wait())
    config = {"device": "robot", "state": str(tmp_path), "discovery": {"mdns": True}}
    async with Device(config | {"broker": {"port": 0}}) as device:
        await device.set_count("deliveries", 3)
        await asyncio.sleep(1)
        await device.remove_from_set("tasks", "dig")
        assert "partition" not in str(device.report()["problems"])


@pytest.mark.filterwarnings("ignore:robot has not started")
async def test_operation_before_the_start_does_not_wait_for_ever(tmp_path):
    neighbour = {"name": "store", "host": "127.0.0.1", "port": 1}
    device = Device({"device": "robot", "state": str(tmp_path), "neighbour": [neighbour]})
    async with asyncio.timeout(2 * CATCH_UP_S):
        await device.set_count("deliveries", 3)
    assert device.world.snapshot().counts["deliveries"] == 3
    await device.stop()


@pytest.mark.parametrize("is_still_held", [False, True])
async def test_held_addition_at_qos_2_counts_once_if_it_is_resent(is_still_held):
    session = {"clean": False, "values": [(SESSION_EXPIRY, 600)]}
    addition = [("count/deliveries/add", b"2")]
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/deliveries/set", "0", qos=0)
        async with agent_of(fleet, **session) as client:
            publish_all(client, addition, 2)
            await client.quiet()
        if not is_still_held:
            await fleet.heal()
            await asyncio.sleep(0.1)
            await fleet.restart("robot")
        async with agent_of(fleet, **session) as client:
            publish_all(client, addition, 2)
            await asyncio.sleep(0.1)
            await fleet.heal()
            await client.expect(packets.PUBREC)
        assert await merged(fleet, "store", "count/deliveries") == 2


async def test_held_operation_that_turns_out_to_be_refused_is_no_success():
    async with robot_that_has_just_started() as fleet, agent_of(fleet) as client:
        publish_all(client, [("count/obstacles/set", b"0"), ("count/obstacles/add", b"1")], 1)
        await client.quiet()
        await fleet.heal()
        await client.expect(packets.PUBACK)
        assert (await client.expect(packets.PUBACK))[:3] == b"\0\2\x83"
        await until(lambda: problems(fleet, "robot"), "the refusal in the status")


async def test_full_queue_refuses_qos_0_and_makes_other_senders_wait(monkeypatch):
    monkeypatch.setattr(held, "HELD_BYTES_MAX", held.ENTRY_BYTES + 10)
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/deliveries/set", "0", qos=0)
        with pytest.raises(ValueError, match="waiting for the device to catch up"):
            await send(fleet, "robot", "count/deliveries/add", "1", qos=0)
        await asyncio.gather(fleet.device("robot").add_to_count("deliveries", 2), fleet.heal())
        assert await merged(fleet, "store", "count/deliveries") == 2


async def test_stop_applies_qos_0_and_fails_what_would_be_acknowledged():
    async with robot_that_has_just_started() as fleet:
        robot = fleet.device("robot")
        waiting = asyncio.create_task(robot.set_count("awaited", 5))
        await send(fleet, "robot", "count/unawaited/set", "3", qos=0)
        await robot.stop()
        with pytest.raises(StoreFailed):
            await waiting
        await fleet.restart("robot")
        assert fleet.device("robot").world.snapshot().counts == {"unawaited": 3}
