"""Operations cost no more messages and syncs than their promises need."""

import asyncio
import json
import time

import aiomqtt
import pytest

from flockmq.device import Device
from flockmq_agent.contract.limits import DEFERRED_REPORT_MS
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.wire.fanout import FULL_FANOUT, UPDATE, mark_of
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import LOCAL, merged, swarm
from tests.support.power import Disk
from tests.support.waiting import DEADLINE_S, until

virtual = pytest.mark.virtual_time
REPORT = LOCAL + "obstacle/r/report"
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


def rock(ttl_s=5, x=3, kind="rock", **more):
    return json.dumps({"kind": kind, "x": x, "y": 1, "ttl_s": ttl_s} | more).encode()


async def repeat(report, seconds, period_s=0.25):
    """Report again and again, and return the time of the last report."""
    for _ in range(round(seconds / period_s)):
        await asyncio.sleep(period_s)
        report()
    return time.monotonic()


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


@virtual
@pytest.mark.parametrize(("ttl_s", "events"), [(1, 40), (2, 14), (5, 5), (60, 5)])
async def test_unchanged_obstacle_stays_with_few_events_and_ends_with_its_last_report(
    ttl_s, events
):
    async with OneDevice() as device:

        def is_shown():
            device.world.expire_until(time.monotonic_ns())
            return bool(device.world.snapshot().obstacles)

        def report():
            assert is_shown() or not device.published
            device.on_message(REPORT, rock(ttl_s))

        last_s = await repeat(report, 10)
        assert len(device.published) <= events
        await asyncio.sleep(ttl_s - 0.01)
        assert is_shown()
        await asyncio.sleep(last_s + ttl_s + 0.01 - time.monotonic())
        assert not is_shown()
        # No event outlives its report, so the obstacle ends in time even if the device has died.
        assert all(json.loads(each.payload)["ttl_ms"] <= 1_000 * ttl_s for each in device.published)


@virtual
@pytest.mark.parametrize(
    "change", [{"x": 3.01}, {"kind": "pit"}, {"ttl_s": 6}, {"ttl_s": 4}, {"colour": "red"}]
)
async def test_changed_report_is_published_at_once_and_replaces_a_deferred_one(change):
    async with OneDevice() as device:
        for payload in rock(), rock(), rock(**change):
            device.on_message(REPORT, payload)
        assert len(device.published) == 2
        await asyncio.sleep(3)
        assert len(device.published) == 2


@virtual
async def test_acknowledged_report_is_never_deferred():
    async with OneDevice() as device:
        for _ in range(3):
            device.on_message(REPORT, rock(), is_awaited=True)
        assert len(device.published) == 3


@virtual
async def test_removal_ends_a_deferred_report():
    async with OneDevice() as device:
        await repeat(lambda: device.on_message(REPORT, rock()), 1)
        device.on_message(LOCAL + "obstacle/r/remove", b"")
        await asyncio.sleep(4)
        assert (len(device.published), device.newest.state) == (2, "gone")


@virtual
async def test_deferred_report_outlasts_a_full_mesh_and_is_published_at_a_stop():
    async with OneDevice() as device:
        await repeat(lambda: device.on_message(REPORT, rock()), 1)
        device.is_full = True
        await asyncio.sleep(DEFERRED_REPORT_MS / 1_000)
        device.is_full = False
        await asyncio.sleep(1)
        assert len(device.published) == 2
        device.on_message(REPORT, rock(x=4))
        device.on_message(REPORT, rock(x=4))
        await device.part.writers["obstacle"].stop()
        assert len(device.published) == 4


@virtual
async def test_deferred_report_shares_the_turn_of_a_move():
    async with OneDevice() as device:
        for step in range(6):
            device.on_message(LOCAL + "obstacle/m/report", rock(x=step))
            device.on_message(REPORT, rock())
            await asyncio.sleep(0.45)
        assert len(device.published) == 8
        assert len({each.published_ns for each in device.published}) == 6


@virtual
@pytest.mark.slow
async def test_deferred_report_keeps_its_time():
    async with swarm("a", "b", floor={}) as fleet:
        a, b = fleet.device("a"), fleet.device("b")
        last_s = await repeat(
            lambda: a.node.ingress.client_publish(REPORT, rock(60), 0, retained=False), 1
        )
        await asyncio.sleep(3)
        reported_ns, _ = b.world.floor_state.last_reported["map"]
        assert reported_ns / 1e9 == pytest.approx(last_s, abs=0.05)


@virtual
@pytest.mark.slow
async def test_unchanged_report_moves_a_shared_obstacle_back_at_once():
    async with swarm("a", "b") as fleet:
        for name, x in ("a", 1), ("b", 2), ("a", 1):
            payload = rock(60, x, shared=True)
            fleet.device(name).node.ingress.client_publish(REPORT, payload, 0, retained=False)
            assert [each["x_m"] for each in await merged(fleet, "b", "obstacles")] == [x]


@virtual
@pytest.mark.slow
async def test_repeated_report_does_not_undo_a_later_move_by_a_slow_clock(monkeypatch):
    now_ms = LocalDevice.now_ms
    monkeypatch.setattr(
        LocalDevice, "now_ms", lambda here: now_ms(here) - 5_000 * (here.device == "b")
    )
    async with swarm("a", "b") as fleet:
        for name, x in ("a", 1), ("a", 1), ("b", 2):
            payload = rock(60, x, shared=True)
            fleet.device(name).node.ingress.client_publish(REPORT, payload, 0, retained=False)
            await asyncio.sleep(0.4)
        await asyncio.sleep(DEFERRED_REPORT_MS / 1_000)
        assert [each["x_m"] for each in await merged(fleet, "b", "obstacles")] == [2]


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
