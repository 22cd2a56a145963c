"""Takes every kind of state through every end, and looks at rules, models, subscribers, status and page."""

import asyncio
import io
import json
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.world import render
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq.features.http.page.fleet_view import FleetView
from flockmq.features.http.page.topics import TopicTree
from flockmq.testing import LocalFleet
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.inference.local import field_inputs
from tests.agent.operations.swarm import LOCAL, merged, swarm

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

SITE = "flock/v1/home/"
TTL_S = 20


class Life(NamedTuple):
    """One thing, called `zelt`, from its beginning to its end."""

    when: str
    condition: dict
    begin: Callable
    end: Callable
    model_gets: float | None = None
    """The value of `when` after the end."""
    note: str = ""
    """What the status may say of a rule that has nothing left to watch."""
    is_empty: bool = False
    """Whether it ends as a counter at 0 or an empty set, which the dashboard keeps showing."""


def expiry(_):
    return asyncio.sleep(TTL_S)


def publish(topic, payload="", **options):
    return lambda b: b.publish(topic, payload, qos=1, **options)


def put(**fields):
    return publish(LOCAL + "table/jobs/zelt/put", {"kg": 5} | fields)


def report(**fields):
    return publish(
        LOCAL + "obstacle/zelt/report", {"kind": "zelt", "x": 2, "y": 0, "ttl_s": 600} | fields
    )


ABOVE, BELOW = {"above": 0.5}, {"below": 3}
RECORD_ENDS = {
    "removed": (put(), publish(LOCAL + "table/jobs/zelt/remove")),
    "cleared": (put(), publish(LOCAL + "table/jobs/clear")),
    "expired": (put(ttl_s=TTL_S), expiry),
    "deleted": (put(), publish(SITE + "table/jobs/zelt", retain=True)),
}
RECORD_PATHS = {"table/jobs/zelt/kg": None, "min(table/jobs/+/kg)": None, "count(table/jobs/+)": 0}
OBSTACLE_ENDS = {
    "removed": (report(), publish(LOCAL + "obstacle/zelt/remove")),
    "expired": (report(ttl_s=TTL_S), expiry),
    "shared and expired": (report(ttl_s=TTL_S, shared=True), expiry),
}
COUNTER_ENDS = {
    "subtracted": publish(LOCAL + "count/zelt/add", "-5"),
    "set": publish(LOCAL + "count/zelt/set", "0"),
    "deleted": publish(SITE + "count/b/zelt"),
}
COUNT = publish(LOCAL + "count/zelt/add", "5")
AGENT = publish(LOCAL + "agent/zelt/heartbeat", "600"), publish(LOCAL + "agent/zelt/goodbye")
READING = publish(SITE + "sensor/b/zelt", {"kg": 5}), publish(SITE + "sensor/b/zelt")
LIVES = {
    **{f"{path} {how}": Life(path, ABOVE, *steps, after)
       for path, after in RECORD_PATHS.items() for how, steps in RECORD_ENDS.items()},
    **{f"obstacle {how}": Life("floor/map/nearest.distance_m", BELOW, *steps, note="no observer reports")
       for how, steps in OBSTACLE_ENDS.items()},
    **{f"{path} {how}": Life(path, ABOVE, COUNT, end, 0, is_empty=how != "deleted")
       for path in ("count/zelt", "count/+") for how, end in COUNTER_ENDS.items()},
    "max(count/+) deleted": Life("max(count/+)", ABOVE, COUNT, COUNTER_ENDS["deleted"]),
    "set emptied": Life("set/zelt/size", ABOVE, publish(LOCAL + "set/zelt/add", "peg"),
                        publish(LOCAL + "set/zelt/remove", "peg"), 0, is_empty=True),
    "agent's goodbye": Life("alive/agents/size", ABOVE, *AGENT, 0),
    "lost agent's goodbye": Life("resources/b/agents.zelt", {"equals": "lost"},
                                 publish(LOCAL + "agent/zelt/heartbeat", "1"), AGENT[1], note="has no agents.zelt"),
    "reading deleted": Life("sensor/b/zelt/kg", ABOVE, *READING, note="there is no value"),
    "last reading deleted": Life("max(sensor/+/+/kg)", ABOVE | {"state_age_max_ms": 600_000}, *READING,
                                 note="there is no value"),
    "register deleted": Life("retained/zelt", ABOVE, publish("zelt", "5", retain=True), publish("zelt", retain=True),
                             note="there is no value"),
}  # fmt: skip


def with_horn(name, when, condition, topic="horn"):
    commands = [{"topic": topic, "on": "ON", "off": "OFF"}]
    rule = {"name": "r", "when": when, "publish": commands} | condition
    return {"device": name, "rule": [rule], "floor": {"pose": [0, 0, 0]}}


def listen(device, prefix="horn"):
    heard = []
    device.node.subscribe(
        lambda batch: heard.extend(f"{each.topic} {each.payload.decode()}" for each in batch),
        prefixes=(prefix,),
    )
    return heard


def model_input(device, path):
    fields = field_inputs.make(
        "a", {"inputs": {"x": "sum(count/+)" if path == "count/+" else path}}
    )
    fields.limit_pauses(600_000)
    fields.look(device.world, time.monotonic_ns())
    with suppress(InputRefused):
        return float(fields.inputs()["x"][0])
    return None


def places_that_show(device, page):
    """Return where a user finds `zelt` without naming it."""
    initial = device.node.ingress.retained_matching
    filters = (
        LOCAL + "count/+",
        LOCAL + "set/+",
        LOCAL + "agents/#",
        LOCAL + "obstacles/#",
        SITE + "table/#",
        "+",
    )
    ((_, world, _),) = initial(LOCAL + "world")
    render(
        msgspec.json.decode(world, type=WorldView),
        Console(file=(status := io.StringIO()), width=200),
    )
    list(page.update(device.world.snapshot(), time.monotonic_ns(), 0))
    shown = {
        "subscriber": str([value for each in filters for value in initial(each)]),
        "status": status.getvalue(),
        "page": str(page.everything()),
    }
    return {place for place, text in shown.items() if "zelt" in text}


@pytest.mark.long_cases
@pytest.mark.parametrize("is_off", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("life", LIVES.values(), ids=LIVES)
async def test_what_has_ended_is_gone(life, is_off):
    async with LocalFleet() as fleet:
        a = await fleet.add_device(with_horn("a", life.when, life.condition))
        b = await fleet.add_device({"device": "b"})
        horn, page = listen(b), FleetView()
        await life.begin(b)
        await asyncio.sleep(12)
        assert horn == ["horn ON"]
        assert (
            len(places_that_show(a, page)) >= 2
        )  # readings are not retained, and the page has no registers

        if is_off:
            await a.stop()
        await life.end(b)
        if is_off:
            await fleet.restart("a")
            a = fleet.device("a")
        await asyncio.sleep(25 if is_off else 0.7)
        assert horn == ["horn ON", "horn OFF"]

        await asyncio.sleep(35)
        assert horn == ["horn ON", "horn OFF"]
        assert model_input(a, life.when) == life.model_gets
        assert places_that_show(a, page) == ({"page"} if life.is_empty else set())
        assert all(life.note and life.note in each["why"] for each in a.report()["problems"])

        await life.begin(b)
        await asyncio.sleep(3)
        assert horn == ["horn ON", "horn OFF", "horn ON"]


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("when", "condition", "topic", "payload"),
    [
        ("max(sensor/+/+/kg)", ABOVE, SITE + "sensor/b/zelt", {"kg": 5}),
        (
            "floor/map/nearest.distance_m",
            BELOW,
            LOCAL + "scan/camera",
            [{"kind": "person", "x": 2, "y": 0}],
        ),
    ],
)
async def test_value_that_is_merely_unknown_ends_no_alert(when, condition, topic, payload):
    config = with_horn("a", when, condition)
    config["floor"]["needs_scans"] = False
    async with LocalFleet() as fleet:
        await fleet.add_device(config)
        b = await fleet.add_device({"device": "b", "floor": {}})
        for _ in range(60):
            await b.publish(topic, payload)
            await asyncio.sleep(0.2)
        await fleet.kill("b")
        await asyncio.sleep(40)
        await fleet.restart("a")
        await asyncio.sleep(40)
        assert fleet.device("a").report()["rules"]["r"]["on"] == 1


async def test_alert_that_arrives_before_its_record_stays_on():
    async with LocalFleet() as fleet:
        a = await fleet.add_device(with_horn("a", "min(table/jobs/+/kg)", ABOVE))
        b = await fleet.add_device({"device": "b"})
        horn = listen(a)
        await asyncio.sleep(15)
        alert = {
            "rule": "r",
            "device": "fleet",
            "name": "min",
            "state": "on",
            "id": "r-1",
            "value": 5,
            "by": "b",
        }
        await b.publish(SITE + "alert/r/fleet/min", alert | {"at_ms": int(time.time() * 1000)})
        await asyncio.sleep(3)
        await put()(b)
        await asyncio.sleep(15)
        assert (horn, a.report()["rules"]["r"]["on"]) == ([], 1)


async def test_commands_about_a_record_keep_the_topics_of_release_0_10():
    async with LocalFleet() as fleet:
        a = await fleet.add_device(with_horn("a", "table/Way points/Zelt/kg", ABOVE, "horn/{name}"))
        horn = listen(a)
        await a.put_record("Way points", "Zelt", {"kg": 5})
        await asyncio.sleep(12)
        await a.clear_table("Way points")
        await asyncio.sleep(1)
        assert horn == ["horn/way-points-zelt ON", "horn/way-points-zelt OFF"]


@pytest.mark.long_cases
@pytest.mark.parametrize("remover", "ac")
@pytest.mark.parametrize(
    ("when", "condition"),
    [
        ("sensor/+/zelt/kg", ABOVE),
        ("sensor/b/zelt/kg", {"silent_s": 5}),
        ("status/b/state", {"equals": "lost"}),
    ],
)
async def test_removal_of_a_device_ends_the_alerts_about_it(when, condition, remover):
    async with LocalFleet() as fleet:
        for name in "ac":
            await fleet.add_device(with_horn(name, when, condition))
        standby = fleet.device("c")
        horn = listen(standby)
        await READING[0](await fleet.add_device({"device": "b"}))
        await asyncio.sleep(12)
        await fleet.kill("b")
        await asyncio.sleep(15)
        assert horn == ["horn ON"]
        await fleet.device(remover).publish(LOCAL + "remove", "b")
        await asyncio.sleep(5)
        assert horn == ["horn ON", "horn OFF"]
        assert not standby.world.snapshot().alerts
        await fleet.kill("a")
        await asyncio.sleep(15)
        assert horn == ["horn ON", "horn OFF"]


async def test_empty_value_reaches_subscribers_and_those_who_name_it():
    async with swarm("a") as fleet:
        a = fleet.device("a")
        heard, topics = listen(a, LOCAL + "set/"), TopicTree(a.node)
        topics.watch(True)
        for operation in a.add_to_set, a.remove_from_set:
            await operation("Order", "gauze")
            await asyncio.sleep(0.1)
        assert [json.loads(each.partition(" ")[2]) for each in heard] == [["gauze"], []]
        assert await merged(fleet, "a", "set/Order") == []
        assert LOCAL + "set/Order" not in topics._retained


async def test_path_to_the_topic_of_a_counter_at_zero_has_a_value():
    async with LocalFleet() as fleet:
        a = await fleet.add_device(with_horn("a", f"retained/{LOCAL}count/zelt", BELOW))
        horn = listen(a)
        await COUNTER_ENDS["set"](a)
        await asyncio.sleep(12)
        assert horn == ["horn ON"]
