"""Current values for late subscribers, and `flockmq status --world`."""

import io

import aiomqtt
import msgspec
import orjson
import pytest
from rich.console import Console

from flockmq.cli.commands.status import world_fields
from flockmq.cli.commands.status.world import render
from flockmq.cli.commands.status.world import world as show_world
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq.cli.connection.connect import Target
from flockmq.device import Device
from flockmq_agent.contract.local_topics import WORLD_TOPIC
from flockmq_agent.contract.messages import CLASSES
from flockmq_agent.core.config.device_config import BrokerConfig, Config
from flockmq_agent.world.reducer import World
from flockmq_agent.world.summaries.current_values import current_values, world_report
from tests.agent.world.world_inputs import (
    SITE,
    S,
    alert,
    count,
    deletion,
    heartbeat,
    inference,
    link,
    measurement,
    model_status,
    obstacle,
    reading,
    resources,
    status,
)


@pytest.fixture
def world():
    world = World(SITE, "j-1")
    heard = [
        obstacle("j-1", "o-1"), obstacle("j-2", "o-2"), obstacle("j-2", "o-3"),
        obstacle("j-2", "o-3", version=2, state="gone"),
        status("j-2"), status("j-3", state="lost", by="j-2"), heartbeat("j-2"), count("j-2", {"1": (7, 0)}),
        reading("j-2"), measurement("j-2", "pose", x_m=1.5, age_ms=3), link("j-2", "j-1", state="up"),
        inference("j-2"), alert("pump", "air", 12_000), alert("pump", "cellar", 1, state="off"),
    ]  # fmt: skip
    world.apply_batch(heard, S)
    return world.snapshot()


@pytest.mark.parametrize(
    ("topic_filter", "devices"),
    [
        ("flock/v1/+/obstacle/#", ["j-1", "j-2"]),
        ("#", ["j-1", "j-2"]),
        (f"flock/v1/{SITE}/obstacle/j-2/o-2", ["j-2"]),
        (f"flock/v1/{SITE}/obstacle/j-2/o-3", []),
        ("flock/v1/+/status/#", []),
        ("local/#", []),
    ],
)
def test_late_subscriber_gets_the_current_obstacles(world, topic_filter, devices):
    values = current_values(world, topic_filter, 2 * S)
    assert [topic.split("/")[4] for topic, _, _ in values] == devices
    assert all(orjson.loads(payload)["state"] == "present" for _, payload, _ in values)


@pytest.mark.parametrize(
    "topic_filter", ["home/#", "flock/v1/+/status/#", "flock/v1/other/#", "+/v2/#", "/#"]
)
def test_other_filters_are_not_compared_with_every_obstacle(world, monkeypatch, topic_filter):
    monkeypatch.setattr("flockmq_agent.world.summaries.current_values.obstacle_topic", None)
    assert current_values(world, topic_filter, 2 * S) == []


def test_world_report_is_shown_as_tables(world):
    ((topic, payload, _),) = current_values(world, WORLD_TOPIC, 2 * S)
    assert topic == WORLD_TOPIC
    picture = orjson.loads(payload)
    assert picture["devices"]["j-2"]["readings"]["camera"]["age_ms"] == 1_000
    assert picture["devices"]["j-3"]["state"] == "lost"
    pose = picture["devices"]["j-2"]["measurements"]["pose"]
    assert pose == {"values": {"x_m": 1.5, "age_ms": 3}, "age_ms": 1_000}
    assert picture["devices"]["j-2"]["links"]["j-1"]["state"] == "up"
    console = Console(file=io.StringIO(), width=100)
    render(msgspec.convert(picture, WorldView), console)
    text = console.file.getvalue()
    lines = [line.split() for line in text.splitlines()]
    assert ["j-2", "up"] in lines
    assert ["j-3", "lost"] in lines
    assert ["stopped", "o-2", "j-2", "n", "3", "m"] in lines
    assert ["pose", "j-2", "1", "s", '{"x_m":1.5,"age_ms":3}'] in lines
    assert ["camera", "j-2", "1", "s", '{"vehicles":[2],"standing":[1]}'] in lines
    assert ["forecaster", "3", "j-2", "1", "s", "[4.5]"] in lines
    assert "passed, total: 7" in text
    assert "alert gas: pump/air was 12000" in text
    assert "cellar" not in text


def test_removed_device_disappears():
    """`flockmq fleet remove` deletes what is retained: its status and links."""
    world = World(SITE, "j-1")
    retained = [status("j-2"), link("j-2", "j-1")]
    world.apply_batch([*retained, heartbeat("j-2"), reading("j-2"), measurement("j-2", x_m=1.5)], S)
    world.apply_batch([deletion(each, at=9) for each in retained], 2 * S)
    assert world_report(world.snapshot(), 3 * S + 1)["devices"].keys() == {"j-1"}
    world.apply(heartbeat("j-2", sequence=9), 4 * S)
    assert world.snapshot().alive(5 * S) == ("j-2",)


@pytest.mark.parametrize(
    ("view", "payload", "added"),
    [
        (world_fields.ObstacleView, "obstacle", {"device", "id"}),
        (world_fields.ResourcesView, "resources", set()),
        (world_fields.RunningView, "model-status", set()),
        (world_fields.InferenceView, "inference", {"age_ms"}),
        (world_fields.LinkView, "link", {"age_ms"}),
        (world_fields.AlertView, "alert", set()),
        (world_fields.HourlyView, "hourly", {"device", "name"}),
    ],
)
def test_commands_read_only_fields_that_payloads_have(view, payload, added):
    assert {*view.__struct_fields__} - {*CLASSES[payload].payload.__struct_fields__} == added


def test_model_that_does_not_run_is_shown_with_its_state():
    models = {"m": {"state": "missing", "running": None}}
    view = {"device": "a", "site": "b", "devices": {"a": {"alive": True, "models": models}}}
    console = Console(file=io.StringIO(), width=100)
    render(msgspec.convert(view, WorldView), console)
    assert ["a", "up", "m", "missing"] in [
        line.split() for line in console.file.getvalue().splitlines()
    ]


def test_markup_from_other_devices_is_shown_as_text():
    odd = {
        "device": "a",
        "site": "b",
        "obstacles": [{"device": "x", "id": "y", "kind": "[red]\x1b[2J"}],
    }
    console = Console(file=io.StringIO(), width=100)
    render(msgspec.convert(odd, WorldView), console)
    assert "[red]\\x1b[2J y" in console.file.getvalue()


async def test_clients_get_obstacles_and_the_world_report(tmp_path, capsys):
    broker = BrokerConfig(port=0)
    device = Device(Config(device="j-1", site=SITE, state=str(tmp_path), broker=broker))
    await device.start()
    there = obstacle("j-1", "o-1", ttl_ms=600_000)
    await device.node.publish(there.topic, there.payload)
    async with aiomqtt.Client("127.0.0.1", device.node.port) as client:
        await client.subscribe("flock/v1/+/obstacle/#")
        message = await anext(aiter(client.messages))
        assert (str(message.topic), message.payload) == (there.topic, there.payload)
        assert message.retain
    for as_json in (True, False):
        await show_world(Target("127.0.0.1", device.node.port), as_json=as_json)
    await device.stop()
    first, *text = capsys.readouterr().out.splitlines()
    assert orjson.loads(first)["obstacles"][0]["id"] == "o-1"
    assert text[0] == "world of j-1, site town"


def test_values_are_sent_with_qos_1(world):
    for topic_filter in (WORLD_TOPIC, "#"):
        assert {qos for *_, qos in current_values(world, topic_filter, S)} == {1}


def test_report_lists_a_device_that_is_known_only_by_a_value_as_not_alive():
    world = World(SITE, "j-1")
    messages = [status("a"), resources("b"), link("c"), inference("d"), measurement("e", x=1)]
    world.apply_batch([*messages, model_status("f")], S)
    devices = world_report(world.snapshot(), 3 * S + 1)["devices"]
    assert [name for name, each in devices.items() if each["alive"]] == ["j-1"]
    assert (devices["a"]["status"]["state"], devices["b"]["resources"]["rss_mb"]) == ("up", 2)
    assert devices["c"]["links"]["j-2"]["age_ms"] == 2000
    assert devices["f"]["models"]["forecast"]["state"] == "active"
