"""The shared simulator outlives the agents, which need it to stop their motors."""

import asyncio
from types import SimpleNamespace

from flockmq.cli.apps.swarm.agents import Agents
from flockmq_broker.api.runtime import cancel_and_wait
from tests.support.waiting import until

PROGRAM = """
import time
try:
    print("runs")
    while True:
        time.sleep(0.1)
except KeyboardInterrupt:
    time.sleep({stop_s})
    print("has stopped")
"""


async def test_simulator_stops_after_an_agent_that_is_slow_to_stop(tmp_path):
    (tmp_path / "agent.py").write_text(PROGRAM.format(stop_s=0.5))
    (tmp_path / "shared_simulator.py").write_text(PROGRAM.format(stop_s=0))
    lines = []
    ports = {"r1": SimpleNamespace(amqtt=0)}
    agents = Agents(tmp_path / "agent.py", tmp_path, ports, lambda *line: lines.append(line), print)
    running = asyncio.create_task(agents.run())
    try:
        await until(lambda: len(lines) == 2, "both programs")
    finally:
        await cancel_and_wait(running)
    assert lines[2:] == [("r1", "has stopped"), ("simulator", "has stopped")]
