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


@pytest.mark.long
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


HARDWARE = """
class Rover:
    def __init__(self, name): self.name = name
    def stop(self): open(f"stopped-{self.name}", "w").close()
"""


@pytest.mark.slow
async def test_motors_of_a_killed_agent_are_stopped(tmp_path):
    (script := tmp_path / "agent.py").write_text("import os; os.kill(os.getpid(), 9)")
    (tmp_path / "hardware.py").write_text(HARDWARE)
    async with Device({"device": "r1", "broker": {"port": 0}}) as device:
        ports = {"r1": SimpleNamespace(amqtt=device.node.port)}
        running = asyncio.create_task(Agents(script, tmp_path, ports, print, print).run())
        try:
            await until((tmp_path / "stopped-r1").exists, "the stop")
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)


async def test_restart_is_announced_in_full_before_and_after_the_agents_stop(tmp_path, monkeypatch):
    async def announce(_rover):
        for _ in range(20):  # a cancelled client would print a traceback
            await asyncio.sleep(0)
        events.append("announced")

    async def keep_running(_rover):
        events.append("started")
        try:
            await asyncio.Future()
        finally:
            events.append("stopped")

    agents, events = Agents(tmp_path / "agent.py", tmp_path, {"r1": None}, print, print), []
    monkeypatch.setattr(agents, "_announce_restart", announce)
    monkeypatch.setattr(agents, "_keep_running", keep_running)
    running = asyncio.create_task(agents.run())
    await until(lambda: events, "the start")
    agents.restart()
    await until(lambda: events.count("started") == 2, "the restart")
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert events[:5] == ["started", "announced", "stopped", "announced", "started"]
