"""`set`, `clear` and removals wait until their device has caught up, and nothing else waits for them."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from flockmq.testing import network, until
from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.device import Device
from flockmq_agent.fleet.operations import held
from flockmq_broker.api.errors import StoreFailed
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.properties import SESSION_EXPIRY
from flockmq_broker.services.discovery import mdns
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


@pytest.fixture
def config_with_mdns(tmp_path, monkeypatch):
    """Return the configuration of a robot whose mDNS has no sockets, and so gets no answers."""
    for name in (
        "InterfaceZeroconf",
        "AsyncZeroconf",
        "AsyncServiceBrowser",
        "RepeatedQuery",
        "ClientNames",
    ):
        monkeypatch.setattr(mdns, name, Mock(return_value=AsyncMock(state="")))
    monkeypatch.setattr(mdns, "_close", AsyncMock())
    return {
        "device": "robot",
        "state": str(tmp_path),
        "broker": {"port": 0},
        "discovery": {"mdns": True},
    }


async def wait_of_a_reset_s(device):
    began_s = time.monotonic()
    await device.set_count("deliveries", 0)
    return time.monotonic() - began_s


async def test_only_device_with_mdns_waits_for_one_search_and_is_in_no_partition(config_with_mdns):
    async with Device(config_with_mdns) as device:
        assert await wait_of_a_reset_s(device) == pytest.approx(mdns.ANSWER_S, abs=0.2)
        await asyncio.sleep(1)
        assert "partition" not in str(device.report()["problems"])


async def test_only_device_waits_for_nothing_if_mdns_cannot_be_used(config_with_mdns):
    mdns.InterfaceZeroconf.side_effect = OSError("no multicast")
    async with Device(config_with_mdns) as device:
        assert await wait_of_a_reset_s(device) < 0.2


async def test_new_board_waits_for_a_device_that_mdns_has_found(config_with_mdns, monkeypatch):
    monkeypatch.setattr(mdns, "AsyncServiceInfo", Mock())
    monkeypatch.setattr(
        mdns, "read_announcement", lambda *_: mdns.Neighbour("store", "127.0.0.1", 1)
    )
    async with Device(config_with_mdns) as device:
        monkeypatch.setattr(device.node, "dial", Mock())
        await until(lambda: mdns.AsyncServiceBrowser.called, "the search")
        (on_answer,) = mdns.AsyncServiceBrowser.call_args.kwargs["handlers"]
        on_answer(Mock(), mdns.SERVICE_TYPE, "store", mdns.ServiceStateChange.Added)
        assert await wait_of_a_reset_s(device) == pytest.approx(CATCH_UP_S, abs=0.2)


async def test_device_waits_for_earlier_neighbours_although_mdns_finds_nobody(config_with_mdns):
    async with Device(config_with_mdns) as robot:
        neighbour = {"name": "robot", "host": "127.0.0.1", "port": robot.node.port}
        state = config_with_mdns["state"] + "/store"
        async with Device(
            {"device": "store", "state": state, "broker": {"port": 0}, "neighbour": [neighbour]}
        ):
            await until(lambda: "store" in robot.world.snapshot().status, "the meeting")
    async with Device(config_with_mdns) as robot:
        assert await wait_of_a_reset_s(robot) == pytest.approx(CATCH_UP_S, abs=0.2)


async def test_new_board_reports_the_partition_once_it_meets_its_fleet():
    async with swarm("store") as fleet:
        await work(fleet.device("store"))
        await fleet.kill("store")
        await fleet.add_device({"device": "robot"})
        await fleet.device("robot").set_count("deliveries", 0)
        assert not notes(fleet)
        await fleet.restart("store")
        assert await merged(fleet, "robot", "count/deliveries") == 7
        assert notes(fleet) == ["`set` on count/deliveries has acted as in a partition"]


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
