"""Rules read what agents write, and emptiness is a value for them."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.config.device_config import Config

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


def retain(topic, payload):
    return lambda device: device.publish(topic, payload, qos=1, retain=True)


def nothing(_):
    return asyncio.sleep(0)


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("when", "condition", "begin", "end"),
    [
        ("count/rocks", {"below": 1}, nothing, lambda b: b.add_to_count("rocks")),
        ("set/tasks/size", {"below": 1}, nothing, lambda b: b.add_to_set("tasks", "dig")),
        ("set/tasks/has.go on", {"equals": True},
         lambda b: b.add_to_set("tasks", "go on"), lambda b: b.remove_from_set("tasks", "go on")),
        ("alive/agents/size", {"below": 1}, lambda b: b.heartbeat("driver"), lambda b: b.heartbeat("driver")),
        ("alive/devices/has.b", {"equals": True}, nothing, lambda b: b.stop()),
        ("retained/Swarm/mode", {"equals": "halt"}, retain("Swarm/mode", "halt"), retain("Swarm/mode", "go")),
        ("retained/goal#x", {"above": 5}, retain("goal", {"x": 6}), retain("goal", {"x": 1})),
        ("count(table/Cells/+)", {"below": 1}, nothing, lambda b: b.put_record("Cells", "3,4")),
        ("table/t/Tür/open", {"equals": True},
         lambda b: b.put_record("t", "Tür", {"open": True}), lambda b: b.put_record("t", "Tür", {"open": False})),
        ("max(table/t/+/depth, 0)", {"above": 5},
         lambda b: b.put_record("t", "k", {"depth": 6}), lambda b: b.clear_table("t")),
        ("floor/map/nearest.rock.distance_m", {"below": 4},
         lambda b: b.report_obstacle("r", "rock", 3, 0), lambda b: b.remove_obstacle("r")),
    ],
)  # fmt: skip
async def test_alert_begins_and_ends(when, condition, begin, end):
    rule = {
        "name": "r",
        "when": when,
        "publish": [{"topic": "lamp", "on": "ON", "off": "OFF", "retain": True}],
    }
    async with LocalFleet() as fleet:
        a = await fleet.add_device(
            {"device": "a", "rule": [rule | condition], "floor": {"pose": [0, 0, 0]}}
        )
        b = await fleet.add_device({"device": "b"})
        await begin(b)
        await asyncio.sleep(15)
        assert a.node.retained_value("lamp") == b"ON"
        assert not a.report()["rules"]["r"]["problem"]
        await end(b)
        await asyncio.sleep(0.4)
        assert a.node.retained_value("lamp") == b"OFF"


async def test_stored_count_is_not_zero_at_a_restart():
    rule = {"name": "r", "when": "count/rocks", "below": 1}
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a", "rule": [rule]})
        await a.add_to_count("rocks")
        await asyncio.sleep(15)
        before = dict(a.world.snapshot().alerts)
        await fleet.restart("a")
        await asyncio.sleep(15)
        alerts = fleet.device("a").world.snapshot().alerts
        assert [each.message for each in alerts.values()] == [
            each.message for each in before.values()
        ]


async def test_deleted_register_is_named():
    async with LocalFleet() as fleet:
        a = await fleet.add_device(
            {"device": "a", "rule": [{"name": "r", "when": "retained/goal", "above": 1}]}
        )
        for payload in "5", "":
            await retain("goal", payload)(a)
            await asyncio.sleep(1)
        assert "there is no value at retained/goal" in a.report()["rules"]["r"]["problem"]


async def test_camera_that_stays_dead_after_a_restart_is_no_all_clear():
    rule = {"name": "r", "when": "floor/map/nearest.person.distance_m", "below": 4}

    async def scan():
        for _ in range(10):
            await fleet.device("a").publish("local/flockmq/scan/camera", [])
            await asyncio.sleep(0.2)

    def problem():
        return fleet.device("a").report()["rules"]["r"]["problem"]

    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "a", "rule": [rule], "floor": {"pose": [0, 0, 0]}})
        await scan()
        for _ in range(2):
            await fleet.restart("a")
            await asyncio.sleep(10)
            assert "no observer reports" in problem()
        await scan()
        assert not problem()


def lamp(when, topic="lamp", **condition):
    publish = [{"topic": topic, "on": "ON", "off": "OFF", "retain": True}]
    return {"rule": [{"name": "r", "when": when, "publish": publish, **condition}]}


def battery(percent):
    async def program(device):
        while True:
            topic = f"flock/v1/home/sensor/{device.node.device}/Battery_1"
            await device.publish(topic, {"percent": percent})
            await asyncio.sleep(1)

    return program


@pytest.mark.long
async def test_peer_that_goes_off_leaves_a_minimum_and_own_readings_act_on_each_device():
    lowest = lamp("min(sensor/+/Battery_1/percent)", below=20)
    own = lamp("sensor/{device}/Battery_1/percent", "lamp/{device}", below=60)
    async with LocalFleet() as fleet:
        for name, rule, percent in ("a", lowest, 90), ("b", {}, 50), ("c", {}, 10):
            await fleet.add_device({"device": name} | rule)
            fleet.run(name, battery(percent))
        await asyncio.sleep(15)
        assert fleet.device("a").node.retained_value("lamp") == b"ON"
        await fleet.kill("c")
        await asyncio.sleep(6)
        assert fleet.device("a").node.retained_value("lamp") == b"OFF"
    async with LocalFleet() as fleet:
        for name, percent in ("a", 90), ("b", 50), ("c", 10):
            await fleet.add_device({"device": name} | own)
            fleet.run(name, battery(percent))
        await asyncio.sleep(15)
        lamps = [fleet.device("a").node.retained_value(f"lamp/{name}") for name in "abc"]
        assert [each == b"ON" for each in lamps] == [False, True, True]


@pytest.mark.long_cases
@pytest.mark.parametrize("when", ["count/stock", "set/stock/size", "count(table/stock/+)"])
@pytest.mark.parametrize("is_written", [False, True])
async def test_new_board_takes_nothing_for_unwritten_before_it_has_caught_up(
    monkeypatch, when, is_written
):
    monkeypatch.setattr(Config, "expects_neighbours", True)
    async with LocalFleet() as fleet:
        old = await fleet.add_device({"device": "old"})
        if is_written:
            await old.add_to_count("stock", 500)
            await old.add_to_set("stock", "nails")
            await old.put_record("stock", "nails")
        fleet.cut("old")
        await fleet.add_device({"device": "new"} | lamp(when, below=1))
        await asyncio.sleep(20)
        await fleet.restart("new")
        await asyncio.sleep(20)
        new = fleet.device("new")
        assert not new.node.retained_value("lamp")
        assert "caught up with a neighbour" in new.report()["rules"]["r"]["problem"]
        orders = []
        new.node.subscribe(orders.extend, prefixes=("lamp",))
        await fleet.heal()
        await asyncio.sleep(20)
        assert (b"ON" in [each.payload for each in orders]) != is_written


@pytest.mark.parametrize(
    ("when", "problem"),
    [
        ("min(sensor/+/battery/percnt, 100)", "a/battery has no percnt; it has percent, unit"),
        ("min(sensor/+/battery/unit, 100)", "unit of a/battery is not a number"),
        ("count(sensor/+/battery/percnt)", "a/battery has no percnt; it has percent, unit"),
        ("sum(table/t/+/kgs)", "no record of the table t has a number as kgs"),
        (
            "min(table/t/*/kg, 0)",
            "nothing is named t/*, and * is not a wildcard; write + for any key, reading or counter",
        ),
        ("min(sensor/+/battery/percent, 100)", ""),
        ("min(sensor/+/absent/percent, 100)", ""),
        ("count(table/t/+/claimed)", ""),
        ("sum(table/empty/+/kg)", ""),
    ],
)
async def test_default_does_not_hide_a_misspelt_field(when, problem):
    async with LocalFleet() as fleet:
        a = await fleet.add_device(
            {"device": "a", "rule": [{"name": "r", "when": when, "below": -1}]}
        )
        await a.publish("flock/v1/home/sensor/a/battery", {"percent": 5, "unit": "%"})
        await a.put_record("t", "k", {"kg": 5})
        await asyncio.sleep(15)
        assert a.report()["rules"]["r"]["problem"] == problem
