"""`set`, `clear` and removals wait until their device has caught up, and nothing else waits for them."""

import asyncio
import shutil
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from flockmq.device import Device
from flockmq.testing import network, until
from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.operations import waiting
from flockmq_agent.operations.counters import FleetCounters
from flockmq_broker.api.errors import Refused
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.properties import SESSION_EXPIRY
from flockmq_broker.services.discovery import mdns
from tests.agent.operations.swarm import LOCAL, merged, problems, send, swarm
from tests.broker.server.clients.client5 import client5, publish5

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

NEW_SHIFT = [
    ("count/deliveries/set", b"0"),
    ("table/jobs/clear", b""),
    ("set/tasks/remove", b"dig"),
    ("table/doors/gate/remove", b""),
]
ADDITIONS = [("count/deliveries/add", b'{"amount": 1, "id": "%d"}' % each) for each in range(30)]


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


async def acknowledged(fleet, operations):
    """Send operations as an agent that awaits each acknowledgement, and is in a hurry."""
    async with asyncio.timeout(CATCH_UP_S / 2), agent_of(fleet) as client:
        for operation in operations:
            publish_all(client, [operation], 1)
            assert await client.expect(packets.PUBACK) == b"\0\1"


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
        assert [body[1] for _, _, body in await client.rest()] == [*range(1, 8)] * bool(qos)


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
        async with asyncio.timeout(waiting.POLL_S / 2):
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
    probing_s = 1.2
    mdns.AsyncZeroconf.return_value.async_register_service = lambda _: asyncio.sleep(probing_s)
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
    monkeypatch.setattr(mdns, "AsyncServiceInfo", Mock(return_value=Mock(decoded_properties={})))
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


@pytest.mark.long_cases
@pytest.mark.parametrize("has_worked", [False, True])
@pytest.mark.parametrize("operation", NEW_SHIFT)
async def test_new_board_reports_a_partition_if_it_has_missed_writes(operation, has_worked):
    async with swarm("store") as fleet:
        if has_worked:
            await fleet.device("store").put_record("doors", "back")
            await work(fleet.device("store"))
        await fleet.kill("store")
        await fleet.add_device({"device": "robot"})
        await send(fleet, "robot", *operation)
        await send(fleet, "robot", "count/unused/set", "0")
        await fleet.device("robot").put_record("jobs", "own")
        await fleet.device("robot").add_to_set("tasks", "own")
        assert not notes(fleet)
        await fleet.restart("store")
        await asyncio.sleep(1)
        assert [operation[0].split("/")[1] in each for each in notes(fleet)] == [True] * has_worked


@pytest.mark.filterwarnings("ignore:robot has not started")
async def test_operation_before_the_start_does_not_wait_for_ever(tmp_path):
    neighbour = {"name": "store", "host": "127.0.0.1", "port": 1}
    device = Device({"device": "robot", "state": str(tmp_path), "neighbour": [neighbour]})
    async with asyncio.timeout(2 * CATCH_UP_S):
        await device.set_count("deliveries", 3)
    assert device.world.snapshot().counts["deliveries"] == 3
    await device.stop()


@pytest.mark.parametrize("is_still_waiting", [False, True])
async def test_waiting_addition_at_qos_2_counts_once_if_it_is_resent(is_still_waiting):
    session = {"clean": False, "values": [(SESSION_EXPIRY, 600)]}
    addition = [("count/deliveries/add", b"2")]
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/deliveries/set", "0", qos=0)
        async with agent_of(fleet, **session) as client:
            publish_all(client, addition, 2)
            await client.expect(packets.PUBREC)
        if not is_still_waiting:
            await fleet.heal()
            await asyncio.sleep(0.1)
        await fleet.restart("robot")
        async with agent_of(fleet, **session) as client:
            publish_all(client, addition, 2)
            await asyncio.sleep(0.1)
            await fleet.heal()
            await client.expect(packets.PUBREC)
        assert await merged(fleet, "store", "count/deliveries") == 2


async def test_refusal_after_the_acknowledgement_is_in_the_status():
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, [("count/obstacles/set", b"0"), ("count/obstacles/add", b"1")])
        await fleet.heal()
        await until(lambda: problems(fleet, "robot"), "the refusal in the status")


async def test_method_raises_a_late_refusal():
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/obstacles/set", "0", qos=0)
        with pytest.raises(ValueError, match="flockmq itself counts"):
            await fleet.device("robot").add_to_count("obstacles")


async def test_program_reads_what_it_has_published():
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/deliveries/set", "3")
        assert fleet.device("robot").world.snapshot().counts["deliveries"] == 3


async def test_full_queue_refuses_qos_0_and_makes_other_senders_wait(monkeypatch):
    monkeypatch.setattr(waiting, "WAITING_BYTES_MAX", waiting.ENTRY_BYTES + 10)
    async with robot_that_has_just_started() as fleet:
        await send(fleet, "robot", "count/deliveries/set", "0", qos=0)
        with pytest.raises(ValueError, match="waiting for the device to catch up"):
            await send(fleet, "robot", "count/deliveries/add", "1", qos=0)
        await asyncio.gather(fleet.device("robot").add_to_count("deliveries", 2), fleet.heal())
        assert await merged(fleet, "store", "count/deliveries") == 2


async def test_acknowledged_operations_survive_kills_and_act_once():
    async with robot_that_has_just_started() as fleet:
        for operations in NEW_SHIFT + ADDITIONS[:20], ADDITIONS[10:]:
            await acknowledged(fleet, operations)
            await fleet.restart("robot")
        await fleet.heal()
        assert await left_at_the_store(fleet) == (30, [], [], [])
        await fleet.device("store").add_to_count("deliveries", 5)
        await fleet.restart("robot")
        assert await merged(fleet, "store", "count/deliveries") == 35


async def test_power_cut_repeats_no_operation_whose_effect_was_sent(tmp_path, monkeypatch):
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, NEW_SHIFT[:1] + [("count/deliveries/add", b"1")] * 100)
        state, store = fleet._state("robot"), fleet.device("store")
        commits, synced = fleet.device("robot").node._commits, []

        def sync():
            synced.append(shutil.copytree(state, tmp_path / str(len(synced))))
            return 0

        sync()
        with monkeypatch.context() as patch:
            patch.setattr(commits._store._journals[-1], "sync", sync)
            patch.setattr(commits, "_begin_sync", Mock())  # no background sync precedes the cut
            await fleet.heal()
            assert await merged(fleet, "store", "count/deliveries") == 100
        await fleet.kill("robot")
        await store.add_to_count("deliveries", 5)
        shutil.rmtree(state)
        shutil.copytree(synced[-1], state)
        await fleet.restart("robot")
        await asyncio.sleep(3)
        assert await merged(fleet, "store", "count/deliveries") == 105


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("operations", "topic_filter", "expected"),
    [
        ([("count/deliveries/set", b"3")], LOCAL + "count/deliveries", [b"3"]),
        ([("count/deliveries/set", b"0")], LOCAL + "count/deliveries", [b"0", b"0"]),
        ([("count/Own/add", b"2"), ("count/Own/set", b"0")], LOCAL + "count/Own", [b"0"]),
        ([("count/own/add", b"2"), ("count/own/set", b"2")], LOCAL + "count/own", [b"2"]),
        (NEW_SHIFT + [("count/deliveries/add", b"1")] * 100, LOCAL + "count/#", [b"100"]),
        ([("set/tasks/add", b"a"), ("set/tasks/remove", b"a")], LOCAL + "set/+", [b'["dig"]']),
        (
            [("table/own/a/put", b"1"), ("table/own/b/put", b"2"), ("table/own/a/remove", b"")],
            "flock/v1/+/table/own/#",
            [b"", b"2"],
        ),
    ],
)
async def test_new_subscriber_gets_no_value_from_before_an_acknowledged_operation(
    operations, topic_filter, expected
):
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, operations)
        async with agent_of(fleet) as client:
            await client.subscribe((topic_filter, 0))
            assert not await client.messages()
            await fleet.heal()
            await asyncio.sleep(0.5)
            payloads = [each[2] for each in await client.messages()]
            assert payloads == expected


async def test_new_subscriber_gets_other_names_at_once_and_nothing_after_its_disconnect():
    async with robot_that_has_just_started() as fleet:
        additions = [("count/a/add", b"1"), ("count/b/add", b"2")]
        await acknowledged(fleet, [*additions, ("count/b/set", b"2")])
        async with agent_of(fleet) as client:
            await client.subscribe((LOCAL + "count/#", 0))
            assert [each[2] for each in await client.messages()] == [b"1"]
        async with agent_of(fleet) as client:
            await asyncio.sleep(CATCH_UP_S + 1)
            assert not await client.messages()


async def test_damaged_stored_operation_is_reported_once_and_deleted(caplog):
    async with swarm("robot") as fleet:
        fleet.device("robot").node.stored_values.set("held 1", b"\xc1")
        for _ in range(2):
            await asyncio.sleep(0.1)
            await fleet.restart("robot")
        assert caplog.text.count("a stored operation is damaged") == 1
        caplog.clear()


async def test_stop_before_the_start_keeps_stored_operations():
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, NEW_SHIFT)
        await fleet.kill("robot")
        await Device({"device": "robot", "state": str(fleet._state("robot"))}).stop()
        await fleet.restart("robot")
        await fleet.heal()
        assert await left_at_the_store(fleet) == (0, [], [], [])


@pytest.mark.long
async def test_acknowledged_operation_outlasts_a_full_mesh(monkeypatch):
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, NEW_SHIFT)
        with monkeypatch.context() as patch:
            patch.setattr(FleetCounters, "set", Mock(side_effect=Refused("the mesh is full")))
            await fleet.heal()
            await asyncio.sleep(30)
        assert await left_at_the_store(fleet) == (0, [], [], [])


@pytest.mark.long_cases
@pytest.mark.parametrize("sender", ["waiting program", "impatient program", "client"])
async def test_late_refusal_is_a_problem_only_if_its_sender_cannot_be_told(monkeypatch, sender):
    monkeypatch.setattr(FleetCounters, "set", Mock(side_effect=OperationRefused("no room", "wait")))
    async with robot_that_has_just_started() as fleet:
        robot = fleet.device("robot")
        if sender == "client":
            await acknowledged(fleet, NEW_SHIFT[:1])
        elif sender == "impatient program":
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(robot.set_count("deliveries", 0), 1)
        else:
            with pytest.raises(OperationRefused, match="no room"):
                await robot.set_count("deliveries", 0)
        await fleet.heal()
        await asyncio.sleep(2)
        assert bool(problems(fleet, "robot")) == (sender != "waiting program")


async def test_stop_applies_all_operations_and_the_next_start_reports_the_partition():
    puts = [(f"table/own/{key}/put", b"1") for key in range(20)]
    async with robot_that_has_just_started() as fleet:
        await acknowledged(fleet, [*puts, ("table/own/clear", b""), puts[3], ("count/a/set", b"3")])
        await fleet.device("robot").stop()
        await fleet.restart("robot")
        robot = fleet.device("robot")
        assert not robot.node.stored_values.restored("held ")
        assert (robot.world.snapshot().counts, list(robot.records("own"))) == ({"a": 3}, ["3"])
        assert notes(fleet)
        await fleet.restart("robot")
        assert not notes(fleet)


@pytest.mark.long_cases
@pytest.mark.parametrize("timeout_s", [1, 5])
@pytest.mark.parametrize("waits_in", ["method", "subscription"])
async def test_agent_is_lost_only_if_it_stays_silent_after_its_wait(waits_in, timeout_s):
    async with robot_that_has_just_started() as fleet, agent_of(fleet) as client:
        await send(fleet, "robot", "agent/driver/heartbeat", str(timeout_s))
        if waits_in == "method":
            await fleet.device("robot").remove_from_set("tasks", "dig")
        else:
            publish_all(client, [("count/deliveries/set", b"3")], 0)
            await client.subscribe((LOCAL + "count/deliveries", 0))
            await asyncio.sleep(CATCH_UP_S)
        assert await merged(fleet, "robot", "agents") == {"robot/driver": "up"}
        await asyncio.sleep(timeout_s + 2)
        assert await merged(fleet, "robot", "agents") == {"robot/driver": "lost"}
