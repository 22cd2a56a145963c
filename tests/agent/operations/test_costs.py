"""Operations cost no more messages and syncs than their promises need."""

import asyncio

import aiomqtt
import pytest

from flockmq.device import Device
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.wire.fanout import FULL_FANOUT, UPDATE, mark_of
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.reports import REPORT, rock
from tests.agent.operations.swarm import LOCAL, swarm
from tests.support.power import Disk
from tests.support.waiting import DEADLINE_S, until

virtual = pytest.mark.virtual_time
OPERATIONS = [
    ("obstacle/r/report", '{"kind": "rock", "x": 3, "y": 1}'),
    ("obstacle/r/remove", ""),
    ("count/rocks/add", '{"amount": 1, "id": "first"}'),
    ("count/rocks/set", "9"),
    ("set/tasks/add", "dig"),
    ("set/tasks/remove", "dig"),
    *[(f"table/cells/k{each}/put", "1") for each in range(40)],
    ("table/cells/k1/remove", ""),
    ("table/cells/clear", ""),
    ("agent/driver/heartbeat", "600"),
    ("agent/driver/goodbye", ""),
]


@virtual
async def test_only_a_new_obstacle_or_kind_is_no_update():
    async with OneDevice() as device:
        for payload in rock(), rock(x=4), rock(kind="person"):
            device.on_message(REPORT, payload)
        device.on_message(LOCAL + "obstacle/r/remove", b"")
        device.on_message(REPORT, rock(ttl_s=0.1))
        await asyncio.sleep(0.2)
        device.on_message(REPORT, rock())
        assert device.are_updates == [False, True, False, True, False, False]


@virtual
async def test_only_a_move_at_qos_0_may_be_shed():
    async with OneDevice() as device:
        for x, is_awaited in (1, False), (2, False), (3, True):
            device.on_message(REPORT, rock(x=x), is_awaited=is_awaited)
        device.on_message(LOCAL + "obstacle/r/remove", b"")
        assert device.are_sheddable == [False, True, False, False]


@virtual
@pytest.mark.parametrize(
    ("devices", "marks"), [(8, [FULL_FANOUT, FULL_FANOUT]), (9, [FULL_FANOUT, UPDATE])]
)
async def test_only_a_large_fleet_sends_moves_along_the_tree(devices, marks):
    async with swarm("a") as fleet:
        node, headers = fleet.device("a").node, []
        node.watch_events(
            lambda each: isinstance(each, DeliveryEvent) and headers.append(each.header)
        )
        for x in (1, 2):
            node.settings.set_fleet_size(devices)
            await fleet.device("a").report_obstacle("r", "rock", x, 1)
        assert [mark_of(each) for each in headers if each and each.lane == 3] == marks


@pytest.mark.slow
@pytest.mark.parametrize("qos", [0, 1])
async def test_only_an_acknowledged_operation_causes_a_sync(tmp_path, qos):
    async with (
        Device({"device": "r1", "state": str(tmp_path), "broker": {"port": 0}}) as device,
        aiomqtt.Client("127.0.0.1", device.port) as client,
    ):
        commits = device.node._commits
        await client.subscribe(LOCAL + "refused")
        await device.node.committed()
        for topic, payload in OPERATIONS:
            before = commits._sync_upto
            await client.publish(LOCAL + topic, payload, qos=qos)
            await client.publish(LOCAL + "count/x/barrier", "", qos=0)
            await asyncio.wait_for(anext(client.messages), DEADLINE_S)
            assert (commits._sync_upto > before) is bool(qos), topic
        await until(lambda: not device.world.tables.records("cells"), "the end of the clearing")
        await device.node._turn.ended()
        assert qos or commits._sync_upto == before


@pytest.mark.slow
@pytest.mark.parametrize("is_program", [False, True])
async def test_acknowledged_operation_without_effect_secures_those_at_qos_0(
    tmp_path, monkeypatch, is_program
):
    def device_at(folder):
        return Device({"device": "r1", "state": str(tmp_path / folder), "broker": {"port": 0}})

    disk, addition = Disk(monkeypatch, tmp_path / "state"), '{"amount": 5, "id": "a"}'
    async with device_at("state") as device, aiomqtt.Client("127.0.0.1", device.port) as client:
        await device.node.committed()
        await client.publish(LOCAL + "count/rocks/add", addition, qos=0)
        await until(lambda: device.world.snapshot().counts.get("rocks"), "the addition")
        if is_program:
            await device.remove_obstacle("unknown")  # changes nothing either
        else:
            await client.publish(LOCAL + "count/rocks/add", addition, qos=1)
        disk.cut_power(tmp_path / "after").thing.close()
    async with device_at("after") as device:
        await until(lambda: device.world.snapshot().counts.get("rocks") == 5, "the count")
