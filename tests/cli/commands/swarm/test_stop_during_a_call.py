"""`flockmq swarm stop` while a method of the hardware turns the rover round."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from tests.cli.apps.swarm.live import RunningAgent, rover_without_model
from tests.support.program import run_cli

HARDWARE = """
import os, threading, time

class Rover:
    def __init__(self, name): self.port = threading.RLock()
    def drive(self, speed):
        with self.port: print(f"speed {speed}\\n", end="")
    def stop(self): self.drive(0)
    def turn_round(self):
        with self.port:
            self.drive(7)
            while not os.path.exists("turned"): time.sleep(0.01)
            self.drive(8)
"""
AGENT = """
from rover_control import Agent, run

class Driver(Agent):
    timeout_s = 3600

    def act(self, result, report):
        if (speed := result.outputs["speed"]) == 1:
            self.rover.stop()
            self.rover.turn_round()
        self.rover.drive(speed)

run(Driver)
"""


@pytest.mark.slow
async def test_stop_names_the_call_and_is_confirmed_once_it_has_ended_it(tmp_path):
    async def operate(verb, within_s=60):
        arguments = "swarm", verb, "-p", device.port, "--within", within_s
        return await asyncio.to_thread(run_cli, *arguments)

    (tmp_path / "hardware.py").write_text(HARDWARE)
    (tmp_path / "agent.py").write_text(AGENT)
    async with LocalFleet() as fleet:
        device = await fleet.add_device(rover_without_model(tmp_path))
        async with RunningAgent(tmp_path, device) as agent:
            await agent.drive_until(1, "speed 7")
            done = await operate("stop", within_s=3)
            assert done.code and "stopped:" not in done.out
            assert "`turn_round` is still running" in done.out.splitlines()[-1]
            assert "still waiting for r1 (its agent's call of `turn_round`" in done.out
            (tmp_path / "turned").touch()
            done = await operate("stop")
            assert (done.code, done.out.splitlines()[-1]) == (0, "stopped: r1")
            assert "speed 0" in agent.output.partition("speed 7")[2]
            await operate("go")
            await agent.drive_until(2, "speed 2")
            assert "speed 8" not in agent.output
