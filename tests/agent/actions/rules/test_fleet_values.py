"""Rules read what agents write, and emptiness is a value for them."""

import asyncio

import pytest

from flockmq.testing import LocalFleet

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


def retain(topic, payload):
    return lambda device: device.publish(topic, payload, qos=1, retain=True)


def nothing(_):
    return asyncio.sleep(0)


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


async def test_rule_that_fires_on_an_unwritten_counter_says_so_at_the_start(caplog):
    rules = [
        {"name": "low", "when": "count/stock", "below": 10},
        {"name": "high", "when": "count/stock", "above": 90},
    ]
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a", "rule": rules})
        await asyncio.sleep(5)
        await a.add_to_count("stock", 30)
        await fleet.restart("a")
        await asyncio.sleep(15)
        assert not fleet.device("a").report()["problems"]
    (warning,) = (each for each in caplog.messages if "nobody has written" in each)
    assert warning.startswith("rule low fires while")


async def test_deleted_register_is_named():
    async with LocalFleet() as fleet:
        a = await fleet.add_device(
            {"device": "a", "rule": [{"name": "r", "when": "retained/goal", "above": 1}]}
        )
        for payload in "5", "":
            await retain("goal", payload)(a)
            await asyncio.sleep(1)
        assert "there is no value retained/goal" in a.report()["rules"]["r"]["problem"]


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
