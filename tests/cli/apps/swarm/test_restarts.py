"""The launcher's restarts after edits are not taken for crashes."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq.cli.apps.swarm.agents import Agents
from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_agent.operations.agents import LocalAgents
from tests.support.waiting import until

AGENT = """
import sys
import paho.mqtt.client as paho

client = paho.Client(paho.CallbackAPIVersion.VERSION2)
client.on_publish = lambda *_: print("up")
client.connect("127.0.0.1", int(sys.argv[2]))
client.publish("local/flockmq/agent/Driver_1/heartbeat", "600", qos=1)
client.loop_forever()
"""


@pytest.mark.slow
async def test_many_edits_in_a_row_raise_no_alarm(tmp_path):
    (script := tmp_path / "agent.py").write_text(AGENT)
    (path := tmp_path / "device.toml").write_text('device = "r1"\n[broker]\nport = 0\n')
    lines = []
    async with Device(load(path)) as device:
        ports = {"r1": SimpleNamespace(amqtt=device.node.port)}
        agents = Agents(script, tmp_path, ports, lambda _, line: lines.append(line), lines.append)
        running = asyncio.create_task(agents.run())
        try:
            for _ in range(5):
                await until(lambda: "up" in lines, "the agent's start")
                lines.clear()
                assert not list(device._parts.require(LocalAgents).problems())
                agents.restart()
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
