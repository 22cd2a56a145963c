"""A `Control` whose motor loop and clock advance only when the test says so."""

import asyncio
import json
import math
import os
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import aiomqtt

from rover_control import Control, motors
from tests.support.waiting import DEADLINE_S

TIMEOUT_S = 1.5
RESULTS = "flock/v1/home/inference/r1/drive"
EMPTY, _ = os.pipe()
READABLE = os.open(os.devnull, os.O_RDONLY)


class Rover:
    def __init__(self):
        self.commands, self.reads = [], []
        self.may_answer = {"slow": threading.Event(), "other": threading.Event()}

    def drive(self, *command):
        self.commands.append(command)

    def stop(self):
        self.commands.append("stop")

    def slow(self, channel=0):
        self.reads.append(channel)
        assert self.may_answer["slow"].wait(DEADLINE_S)

    def other(self):
        self.reads.append("other")
        assert self.may_answer["other"].wait(DEADLINE_S)

    def quick(self):
        return "quick"

    def answer_all(self):
        for event in self.may_answer.values():
            event.set()


class Motors(threading.Event):
    """Replaces the bell on which the motors' thread waits, and holds that thread until the next `turn`."""

    def __init__(self, rover):
        super().__init__()
        self.control = Control(rover, TIMEOUT_S)
        self.rules = self.control._motors
        self.rules._bell = self
        self._arrivals, self._permits = queue.Queue(), queue.Queue()
        self._thread = threading.Thread(target=self.rules.run, daemon=True)
        self._thread.start()
        self.first_commands = self._commands()

    def ring(self):
        self.set()

    def wait(self, timeout_s):
        self.pause_s = timeout_s
        self._arrivals.put(None)
        self._permits.get()
        self.clear()

    def turn(self, *, is_agent_blocked=False, is_device_frozen=False):
        """Run the loop once, and return the commands that the rover got."""
        if not is_agent_blocked:  # its event loop has followed the test's clock
            self.rules._listened_at_s = motors.time.monotonic()
        if not is_device_frozen:  # and so have the repeats of the stop signal
            self.rules._signal_expires_at_s = math.inf
        self._permits.put(None)
        return self._commands()

    def _commands(self):
        self._arrivals.get(timeout=DEADLINE_S)
        rover = self.control.rover
        commands, rover.commands = rover.commands, []
        return commands

    def exit(self):
        """Let the agent exit, and return the rover's last commands."""
        self.control._process.end()
        self._permits.put(None)
        self._thread.join(DEADLINE_S)
        assert not self._thread.is_alive()
        return self.control.rover.commands


def connect(control):
    """Let a control obey a device that has no reason to stop, on an event loop that then ends."""
    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, control.obey(Client(b"{}"))).result()


class Connection:
    has_unread_data = False

    def fileno(self):
        return READABLE if self.has_unread_data else EMPTY


class Client:
    """The parts of an `aiomqtt.Client` that `obey` uses."""

    def __init__(self, retained, queue_type=asyncio.Queue):
        self._client, self._retained = self, retained
        self._reports, self.connection = [], Connection()
        self._queue = self.messages = queue_type()

    def socket(self):
        return self.connection

    def publish(self, _topic, payload):
        self._reports.append(json.loads(payload))

    async def reports(self):
        """Return what the agent has reported since the last call."""
        await asyncio.sleep(0)
        reports, self._reports = self._reports, []
        return reports

    def message_callback_add(self, _topic, callback):
        self._callback = callback

    async def subscribe(self, _topic):
        if self._retained is not None:
            asyncio.get_running_loop().call_soon(self.receive, self._retained)

    def receive(self, payload):
        self._callback(None, None, SimpleNamespace(payload=payload))

    def receive_result(self, speed, topic=RESULTS, *, retain=False):
        payload = json.dumps({"outputs": {"speed": [[speed]]}}).encode()
        self._queue.put_nowait(aiomqtt.Message(topic, payload, 0, retain, 0, None))
