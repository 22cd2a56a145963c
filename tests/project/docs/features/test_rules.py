"""The examples of rules.md, settings.md and home-assistant.md in docs/features work."""

import asyncio
import json
import re
import shlex
import tomllib

import aiomqtt
import msgspec
import pytest

from flockmq.device import Device
from flockmq.testing import LocalFleet
from flockmq_agent.core.config.device_config import BrokerConfig, load
from flockmq_agent.world.values.paths import parse_path
from tests.project.docs.pages import blocks, commands
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S, until

PAGE = (ROOT / "docs/features/rules.md").read_text()
EXAMPLE = PAGE.partition("```toml\n")[2].partition("```")[0]


async def test_gas_switches_the_fan(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.engine.WAIT_NS", 0)
    monkeypatch.setattr("flockmq.features.rules.engine.TAKEOVER_NS", 0)
    path = tmp_path / "device.toml"
    path.write_text(EXAMPLE)
    config = msgspec.structs.replace(load(path), broker=BrokerConfig(port=0))
    command = shlex.split(re.findall(r"^mosquitto_pub (-t .*-m .*)$", PAGE, re.MULTILINE)[0])
    topic, payload = command[1], command[3]

    async with (
        Device(config) as device,
        aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S) as client,
    ):
        await client.subscribe("home/fan/set", 1)
        for sent, expected in ((payload, b"ON"), ('{"ppm": 7999}', b"OFF")):
            await client.publish(topic, sent)
            async with asyncio.timeout(DEADLINE_S):
                assert (await anext(client.messages)).payload == expected
        world = device.world.snapshot
        await until(lambda: ("gas", "gateway", "cellar") in world().alerts, "the alert")


def test_shown_paths_are_valid():
    paths = re.findall(r"`((?:sensor|status|floor)/\S+)`", PAGE)
    assert paths
    for path in paths:
        parse_path(path)


@pytest.mark.slow
async def test_settings_reach_a_program_and_tune_the_rule():
    async with LocalFleet() as fleet:
        device = await fleet.add_device(tomllib.loads(EXAMPLE))
        till = await fleet.add_device({"device": "till-2"})
        await fleet.agreed()
        for line in commands("docs/features/settings.md"):
            _, *words = shlex.split(line, comments=True)
            await asyncio.to_thread(output_of, *words, "-p", device.port)
        await until(lambda: device.setting("max-speed") == 30, "the setting")
        await until(lambda: till.setting("max-speed") == 20, "the value for one device")
        await device.publish("flock/v1/home/sensor/gateway/cellar", {"ppm": 9500})
        await until(lambda: device.world.snapshot().alerts, "an alert below the file's limit")


@pytest.mark.virtual_time
async def test_rule_is_announced_to_home_assistant_under_the_name_in_the_automation():
    table, automation = blocks("docs/features/home-assistant.md")
    async with LocalFleet() as fleet, asyncio.timeout(DEADLINE_S):
        device = await fleet.add_device(tomllib.loads(EXAMPLE + table.text))
        async with device.messages("homeassistant/device/#") as announcements:
            announced = (await anext(announcements)).json()
    (entity,) = (each for each in announced["components"].values() if each["platform"] == "event")
    name = f"{announced['device']['name']} {entity['name']}".lower().replace(" ", "_")
    assert f"entity_id: event.{name}\n" in automation.text


def test_flow_for_node_red_is_connected():
    nodes = json.loads((ROOT / "deploy/node-red/alerts.json").read_text())
    known = {node["id"] for node in nodes}
    used = {target for node in nodes for wire in node.get("wires", ()) for target in wire}
    assert used <= known
    assert {node["broker"] for node in nodes if node["type"] == "mqtt in"} <= known
