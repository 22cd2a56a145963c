"""The agent of deploy/swarm, at a device with any name and site."""

import asyncio
import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flockmq.testing import LocalFleet
from tests.project.docs.pages import edit
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import flockmq, run_cli, running, started
from tests.support.waiting import DEADLINE_S


@pytest.mark.slow
def test_agent_asks_for_name_and_site_and_prints_refusals(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    port = free_ports(1)
    (tmp_path / "device.toml").write_text(
        f"device = 'scout'\nsite = 'farm'\n[broker]\nport = {port}"
    )
    command = [sys.executable, "-uB", ROOT / "deploy/swarm/agent.py", "other", str(port)]
    with running("run", cwd=tmp_path), started(command) as agent:
        assert "this is scout of site farm\n" in agent.stdout
        topic = "flock/v1/farm/sensor/scout/pose"
        assert "x_m" in flockmq("sub", "-p", port, "-C", 1, topic).out
        run_cli("pub", "-p", port, "local/flockmq/count/samples/add", "many")
        assert any(line.startswith("refused:") and "many" in line for line in agent.stdout)


def test_importing_the_agent_does_not_start_it():
    command = [sys.executable, "-B", "-c", "from agent import step"]
    subprocess.run(command, cwd=ROOT / "deploy/swarm", check=True, timeout=DEADLINE_S)


HARDWARE = """
import signal, time

class Rover:
    def __init__(self, name): self.speed = 0
    def pose(self): return {"x_m": 0, "y_m": 0}
    def visible_rocks(self): return {}
    def stop(self):
        if self.speed == 4:  # the agent is ended together with its device
            self.speed = 1
            signal.raise_signal(signal.SIGINT)
        self.drive(0)
    def drive(self, speed):
        if speed != self.speed:
            self.speed = speed
            print("speed", speed)
        if speed == 2:
            time.sleep(3600)
        if speed == 3:
            raise OSError("the motor is gone")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cause", "speed"),
    [
        ("silence", 1),
        ("no device", 1),
        ("no device", 4),
        ("SIGINT", 1),
        ("SIGTERM", 1),
        ("SIGINT", 2),
        ("error", 3),
    ],
)
async def test_rover_follows_a_result_and_stops(tmp_path, cause, speed):
    async def read(text):
        while (line := await asyncio.to_thread(agent.stdout.readline)) != f"{text}\n":
            assert line, agent.stderr.read()

    script = Path(shutil.copy(ROOT / "deploy/swarm/agent.py", tmp_path))
    (tmp_path / "hardware.py").write_text(HARDWARE)
    if cause != "silence":
        edit(script, "RESULT_S = 1.5", "RESULT_S = 3600")
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "r1"})
        with started([sys.executable, "-u", script, "r1", str(device.port)]) as agent:
            async with asyncio.timeout(DEADLINE_S):
                await read("this is r1 of site home")
                result = json.dumps({"outputs": {"speed": [[speed]]}})
                await device.node.publish("flock/v1/home/inference/r1/drive", result.encode())
                await read(f"speed {speed}")
                if cause == "no device":
                    await fleet.kill("r1")
                elif cause.startswith("SIG"):
                    agent.send_signal(signal.Signals[cause])
                await read("speed 0")
