"""`run` names an agent's mistakes in one line, and keeps what it has reported while the device restarts."""

import contextlib
import signal
import time

import pytest

from flockmq import Device
from flockmq.testing import LocalFleet, until
from flockmq_agent.operations.agents import LocalAgents
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.cli.apps.swarm.live import RunningAgent, rover_without_model
from tests.project.docs.pages import append, edit
from tests.support.ports import free_ports

pytestmark = pytest.mark.slow

HARDWARE = """
import os, time

class Rover:
    def __init__(self, name): pass
    def drive(self, speed): print("speed", speed)
    def stop(self): print("stopped")
    def pose(self): return {"x_m": 0, "y_m": 0, "heading_rad": 0}
    def wait(self):
        print("waiting")
        while not os.path.exists("done"): time.sleep(0.01)
"""
AGENT = """import time; from rover_control import Agent, run
class Driver(Agent):
    def sense(self, report): {sense}
    def act(self, result, report): {act}
run(Driver)
"""
DRIVE = 'self.rover.drive(result.outputs["speed"])'


def write(folder, sense="pass", act=DRIVE):
    (folder / "hardware.py").write_text(HARDWARE)
    (folder / "agent.py").write_text(AGENT.format(sense=sense, act=act))


@pytest.fixture
async def device(tmp_path):
    async with LocalFleet() as fleet:
        yield await fleet.add_device(rover_without_model(tmp_path))


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("methods", "line"),
    [
        ({"act": 'result.outputs["sped"]'}, "line 4: the model has no output 'sped'; use one of"),
        ({"act": "self.rover.drive(1, 2)"}, "line 4: the rover's `drive` takes (speed)"),
        ({"sense": "self.rover.drive(1)"}, "line 3: call `drive` only in `act`"),
    ],
)
async def test_fatal_mistake_ends_the_agent_with_one_line(tmp_path, device, methods, line):
    write(tmp_path, **methods)
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, line)
        assert await agent.status() == 1
        # Another thread prints the introduction, at any moment of the first step.
        *_, motors, error = agent.output.replace("this is r1 of site home\n", "").splitlines()
        assert motors == "stopped"
        assert error.startswith(f"agent.py, {line}")
        assert "speed 1" not in agent.output


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("methods", "line"),
    [
        ({"sense": 'report.obstacle("a", kind="rock", x_m=1, y_m=1, ttl=5)'}, "ttl_s"),
        ({"sense": "time.sleep(0.15)"}, "so it misses steps of 0.1 s; raise step_s"),
        ({"act": "pass"}, "call `drive` or `stop` for each result"),
    ],
)
async def test_other_mistake_is_named_once(tmp_path, device, methods, line):
    write(tmp_path, **methods)
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, line)
        async with device.messages("flock/v1/home/sensor/r1/pose") as poses:
            for _ in range(10):
                await anext(poses)
        assert sum(line in each for each in agent.output.splitlines()) == 1


async def test_slow_act_delays_no_stop_and_its_command_does_not_outlive_one(tmp_path, device):
    write(
        tmp_path, act=f"{DRIVE}; self.rover.wait(); self.rover.drive(result.outputs['speed'] + 1)"
    )
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, "waiting")
        await agent.give(3)
        await order(device, STOP)
        await agent.read("the rover stops because an operator")
        await order(device, GO)
        (tmp_path / "done").touch()
        await agent.drive_until(5, "speed 6")
        assert not {"speed 2", "speed 3", "speed 4"} & {*agent.output.splitlines()}


async def test_model_does_not_drive_before_each_sensor_has_reported(tmp_path, device):
    write(tmp_path, sense="self.rover.wait()")
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, "a sensor read is hanging")
        assert "speed" not in agent.output


async def test_count_of_an_act_that_outlasts_the_connection_is_not_lost(tmp_path):
    write(tmp_path, act='self.rover.wait(); report.add_to_count("loads"); print("counted")')
    settings = rover_without_model(tmp_path)
    settings |= {"state": str(tmp_path / "state"), "broker": {"port": free_ports(1)}}
    async with contextlib.AsyncExitStack() as first:
        await order(device := await first.enter_async_context(Device(settings)), GO)
        async with RunningAgent(tmp_path, device) as agent:
            await agent.drive_until(1, "waiting")
            await first.aclose()
            await agent.read("waiting for the device")
            (tmp_path / "done").touch()
            await agent.read("counted")
            async with (
                Device(settings) as device,
                device.messages("local/flockmq/count/loads") as counts,
            ):
                while (await anext(counts)).payload != b"1":
                    pass


async def test_agent_that_a_signal_ends_has_not_crashed(tmp_path, device):
    write(tmp_path)
    agents = device._parts.require(LocalAgents)
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, "speed 1")
        agent.process.send_signal(signal.SIGINT)
        assert await agent.status() == 0
        await until(lambda: "driver" not in agents._returned, "the agent's last message")
        assert not list(agents.problems())


async def test_hanging_act_stops_the_heartbeats_until_it_returns(tmp_path, device):
    def state():
        return device.world.snapshot().agents(time.monotonic_ns()).get(("r1", "driver"))

    write(tmp_path, act="self.rover.stop(); self.rover.wait()")
    edit(tmp_path / "agent.py", "run(Driver)", "Driver.act_timeout_s = 0.1; run(Driver)")
    async with RunningAgent(tmp_path, device) as agent:
        await agent.drive_until(1, "waiting")
        await until(lambda: state() == "lost", "the loss of the agent")
        await agent.read("raise act_timeout_s")
        (tmp_path / "done").touch()
        await until(lambda: state() == "up", "the next heartbeat")


async def test_stop_in_act_does_not_interrupt_the_joystick(tmp_path, device):
    write(tmp_path, act='self.rover.stop(); print("acted on", result.outputs["speed"])')
    append(tmp_path / "hardware.py", "Rover.stick = lambda _: 7")
    async with RunningAgent(tmp_path, device) as agent:
        await agent.read("speed 7")
        for speed in range(3):
            await agent.drive_until(speed, f"acted on {speed}")
            await agent.read("speed 7")
        assert "stopped" not in agent.output.partition("speed 7")[2]


async def test_motors_stop_before_the_agents_own_code_can_fail(tmp_path, device):
    write(tmp_path)
    edit(tmp_path / "agent.py", "run(Driver)", "Driver.__init__ = lambda *_: 1 / 0; run(Driver)")
    async with RunningAgent(tmp_path, device) as agent:
        assert await agent.status() == 1
        assert "stopped" in agent.output.splitlines()


async def test_model_waits_for_each_sensor_again_after_the_device_has_restarted(tmp_path):
    write(tmp_path, sense="self.rover.wait()")
    (tmp_path / "done").touch()
    settings = rover_without_model(tmp_path)
    settings |= {"state": str(tmp_path / "state"), "broker": {"port": free_ports(1)}}
    async with contextlib.AsyncExitStack() as first:
        await order(device := await first.enter_async_context(Device(settings)), GO)
        async with RunningAgent(tmp_path, device) as agent:
            await agent.drive_until(1, "speed 1")
            await first.aclose()
            await agent.read("waiting for the device")
            (tmp_path / "done").unlink()
            async with Device(settings) as agent._device:
                await order(agent._device, GO)
                await agent.drive_until(2, "a sensor read is hanging")
                assert "speed 2" not in agent.output
                (tmp_path / "done").touch()
                await agent.drive_until(3, "speed 3")
