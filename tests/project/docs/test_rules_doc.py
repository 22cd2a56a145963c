"""The rules of docs/rules.md do what it says."""

import asyncio
import json
import re
import shlex

import aiomqtt
import msgspec

from flockmq_agent.contract.messages import decode
from flockmq_agent.core.config.device_config import BrokerConfig, load
from flockmq_agent.core.config.tables.rules import PLACEHOLDERS, RuleConfig
from flockmq_agent.device import Device
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

PAGE = (ROOT / "docs" / "rules.md").read_text()
EXAMPLE = PAGE.partition("```toml\n")[2].partition("```")[0]


async def test_gas_switches_the_fan(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.actions.rules.engine.WAIT_NS", 0)
    monkeypatch.setattr("flockmq_agent.actions.rules.engine.TAKEOVER_NS", 0)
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


def test_shown_alert_is_valid():
    (shown,) = re.findall(r'^{"rule": .*}$', PAGE, re.MULTILINE)
    decode("alert", shown.encode())


def test_page_names_every_setting_and_placeholder():
    words = set(re.findall(r"[`{](\w+)[`}]", PAGE)) | {"name"}
    assert words >= {*RuleConfig.__struct_fields__, *PLACEHOLDERS}


def test_flow_for_node_red_is_connected():
    nodes = json.loads((ROOT / "docs" / re.search(r"\[this flow\]\((.*?)\)", PAGE)[1]).read_text())
    known = {node["id"] for node in nodes}
    used = {target for node in nodes for wire in node.get("wires", ()) for target in wire}
    assert used <= known
    assert {node["broker"] for node in nodes if node["type"] == "mqtt in"} <= known
