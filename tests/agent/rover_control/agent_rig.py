"""An `Agent` with all of its threads on virtual time, whose device is the test."""

import asyncio
import contextlib
import json
import math
import time

from flockmq.testing.lockstep import Program, Scheduler, current_thread, lockstep_threads
from rover_control import Agent, StoppedError
from rover_control.motors import MOTORS_TOPIC, STOP_TOPIC
from rover_control.report import Message
from rover_control.runner import DEVICE_TOPIC, Runner

RESULTS = "flock/v1/home/inference/r1/drive"
OPERATOR = {"operator": "an operator says so"}
DARK = {"model": "it is dark"}
MOMENT_S = 0.001
"""All threads have reacted after this time."""


class Rover:
    """Notes its motors' commands. A sensor read takes `read_s`."""

    def __init__(self):
        self.commands, self.read_s = [], 0

    def drive(self, *command):
        self.commands.append(command)

    def stop(self):
        self.commands.append("stop")

    def pose(self):
        time.sleep(self.read_s)


class Car(Rover):
    """Has a joystick, which hands over at first."""

    position = None

    def stick(self):
        return self.position


class Driver(Agent):
    """Does what the test has said with the result."""

    acts: dict

    def act(self, result, report):
        self.acts[result.message["serial"]](self.rover)


class Rig:
    """The agent's device, and its connection."""

    def __init__(self, reasons):
        self.reasons, self.is_frozen, self.is_up = reasons, False, True
        self.reports, self.acts = [], {}
        self.rover = self.runner = self._thread = None
        self._received, self._repeat_at_s = [], math.inf

    async def wait(self, seconds=MOMENT_S):
        """Let time pass, and return the commands that the rover has got."""
        await asyncio.sleep(seconds)
        commands = self.rover.commands[:]
        self.rover.commands.clear()
        return commands

    async def give(self, act, seconds=MOMENT_S, version=1):
        """Give a result, for which `act` is called with the rover. Then `wait`."""
        self.acts[serial := len(self.acts)] = act
        self.deliver(RESULTS, {"outputs": {}, "serial": serial, "version": version})
        return await self.wait(seconds)

    async def drive(self, *command, seconds=MOMENT_S, version=1):
        return await self.give(lambda rover: rover.drive(*command), seconds, version)

    async def give_results(self, seconds):
        """Give ten results a second, which the agent ignores. Return the rover's commands."""
        return [each for _ in range(round(seconds * 10)) for each in await self.give(id, 0.1)]

    async def steer(self, position):
        """Move the joystick for one step. Return the rover's commands."""
        self.rover.position = position
        return await self.wait(Driver.step_s)

    async def signal(self, reasons, seconds=MOMENT_S):
        self.reasons = reasons
        self.deliver(STOP_TOPIC, reasons)
        return await self.wait(seconds)

    def deliver(self, topic, value):
        payload = value if isinstance(value, bytes) else json.dumps(value).encode()
        self._received.append(Message(topic, payload))
        self._thread.wake()

    def connect(self):
        if not self.is_up:
            raise ConnectionRefusedError("it is down")
        self._thread, self._repeat_at_s = current_thread(), -math.inf
        about = {"device": "r1", "site": "home", "model": "drive"}
        self._received = [Message(DEVICE_TOPIC, json.dumps(about).encode())]
        return self

    def is_open(self):
        return self.is_up

    def subscribe(self, *_):
        pass

    def send(self, messages):
        self.reports += [json.loads(one.payload) for one in messages if one.topic == MOTORS_TOPIC]
        return self.is_up

    def receive(self, timeout_s):
        if not self._received:
            self._thread.wait(timeout_s)
        if not self.is_up:
            raise ConnectionError("it is down")
        if time.monotonic() >= self._repeat_at_s and not self.is_frozen:
            self._repeat_at_s = time.monotonic() + 1
            self.deliver(STOP_TOPIC, self.reasons)
        messages, self._received = self._received, []
        return messages, False

    def close(self, *_):
        pass


@contextlib.asynccontextmanager
async def running(make_rover=Rover, reasons=None, **attributes):
    """Run an agent whose class has some attributes, and yield its rig after the first step. It must not fail."""

    def main():
        rig.rover = make_rover()
        agent = type("Driver", (Driver,), {"acts": rig.acts, **attributes})
        rig.runner = Runner(agent, rig.rover, rig.connect)
        rig.runner.run_unsupervised()

    rig = Rig(reasons or {})
    with lockstep_threads():
        program = Program(Scheduler(), contextlib.nullcontext, (StoppedError,))
        program.start_thread(main)
        try:
            rig.first_commands = await rig.wait(1.25 * attributes.get("step_s", Driver.step_s))
            yield rig
        finally:
            program.kill()
            if program.failure.done():
                raise program.failure.result()
