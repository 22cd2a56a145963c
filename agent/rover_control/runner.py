"""`run`, which connects an `Agent` to its hardware and its device.

One thread reads the connection. It runs none of the user's code, and prints nothing while it is connected, so it always
hears a stop. It leaves the newest result for the thread that calls `act`. The motors and each sensing method have a
thread too. No thread polls.
"""

from __future__ import annotations

import contextlib
import json
import math
import socket
import sys
import threading
import time
import traceback
from collections import deque
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from rover_control.agent import Agent, check, report_pose, sense_methods, states_timeout
from rover_control.connection import Address, Connection
from rover_control.errors import StoppedError, UsageError
from rover_control.gate import Gate, GuardedRover
from rover_control.hardware import build_hardware, hardware_class
from rover_control.motors import MOTORS_TOPIC, STOP_TOPIC, Motors
from rover_control.pace import Pace
from rover_control.process import Bell, Process, start_thread
from rover_control.reads import Reads
from rover_control.report import REFUSED_TOPIC, Message, Report
from rover_control.result import Result
from rover_control.send_queue import CONFIRMED_TOPIC, SendQueue
from rover_control.steps import Steps
from rover_control.supervisor import supervise

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

DEVICE_TOPIC: Final = "local/flockmq/device"
HEARTBEAT: Final = Message("local/flockmq/agent/driver/heartbeat", is_momentary=True)
RESTARTING: Final = Message("local/flockmq/agent/driver/restarting")
"""Tells the device that the connection closes on purpose."""
HEARTBEAT_S: Final = 0.95
"""The shortest time between two heartbeats. It is a little less than a second, so that each second has one."""
LOST_S: Final = 5
"""After this time without a heartbeat, the device counts the agent as lost."""
RECONNECT_S: Final = 0.5
"""The pause between two attempts to connect."""
NOTICES_MAX: Final = 16
"""How many lines wait for the next step to print them. The device's status lists the refusals too."""
NOT_THE_USERS: Final = frozenset({"rover_control", "json", "threading"})
"""The packages that the traceback of a mistake contains beside the user's code."""
NOT_LISTENING: Final = (
    "the agent cannot hear its device; if this lasts, check that the device runs, and that its config file has the "
    'line swarm = "FOLDER"'
)
ACT_HANGS: Final = (
    "`act` is hanging, so the agent sends no heartbeats; if it needs this long, raise act_timeout_s"
)


def run(agent: type[Agent], *, username: str | None = None, password: str | None = None) -> None:
    """Run an agent until a signal arrives or something fails, and then stop the motors.

    The hardware is the class `Rover` of real_hardware.py. If that file is missing, or FLOCKMQ_PRETEND is 1, it is that
    of hardware.py. The program's arguments say how to reach the device:

        agent.py r1 1901    on port 1901, as in `flockmq swarm run` and on a board
        agent.py r1         through a Unix socket, as in Compose
        agent.py            on port 1883

    Args:
        agent: The agent's class.
        username: The agent's login, if the config file has `[users]`.
        password: Its password.
    """
    name, port, *_ = *sys.argv[1:], "", ""
    try:
        check_agent_class(agent)
        with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C while the hardware is starting
            hardware = build_hardware(hardware_class(), name or socket.gethostname())
            connect = partial(Connection, Address(name, port, username, password))
            Runner(agent, hardware, connect).run()
    except UsageError as error:
        sys.exit(describe_error(error))


def check_agent_class(agent: object) -> None:
    """Raise `UsageError` unless the argument of `run` is an agent's class."""
    if Agent not in getattr(agent, "__mro__", ()):
        raise UsageError("pass the agent's class to `run`, and derive it from `Agent`")


def describe_error(error: BaseException) -> str:
    """Describe an error, with the line of the user's code that has caused it."""
    text = str(error) if isinstance(error, UsageError) else f"{type(error).__name__}: {error}"
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        if frame.f_globals.get("__name__", "").partition(".")[0] not in NOT_THE_USERS:
            return f"{Path(frame.f_code.co_filename).name}, line {line}: {text}"
    return text


class DeviceConnection(Protocol):
    """What an agent needs of its connection. `Connection` has the details."""

    def is_open(self) -> bool:
        """Return whether the connection still works."""

    def subscribe(self, *topics: str) -> None:
        """Subscribe to topics."""

    def send(self, messages: Iterable[Message]) -> bool:
        """Publish messages, and return whether the connection is still open."""

    def receive(self, timeout_s: float) -> tuple[list[Message], bool]:
        """Wait for messages. Return them, and whether more are waiting."""

    def close(self, *last: Message) -> None:
        """Send some last messages, and close the connection."""


class _Device(NamedTuple):
    """The device to which the agent is connected."""

    connection: DeviceConnection
    readings: str
    """The prefix of its readings' topics."""
    pose: str
    """The name of the reading from which it takes the pose."""


class Runner:
    """The threads of one agent. `connect` opens a connection to its device, or raises `OSError`."""

    def __init__(
        self, make_agent: type[Agent], hardware: Any, connect: Callable[[], DeviceConnection]
    ) -> None:
        for method in "drive", "stop":
            if not callable(getattr(hardware, method, None)):
                raise UsageError(f"the class `Rover` needs a method `{method}`")
        hardware.stop()  # the motor thread starts only after the agent's `__init__`, which may be slow or fail
        self._hardware, self._connect = hardware, connect
        self._process = process = Process()
        self._reads = reads = Reads(hardware, process)
        self._motors = motors = Motors(
            hardware, make_agent.timeout_s, process, reads, NOT_LISTENING
        )
        self._gate = gate = Gate(hardware, motors, process)
        self._act_due_at_s = math.inf
        """When the running `act` counts as hanging."""
        self._agent = agent = make_agent(GuardedRover(hardware, gate))
        check(agent)
        if agent.timeout_s != make_agent.timeout_s:
            raise UsageError("set timeout_s in the agent's class, not in its `__init__`")
        self._pace = None if states_timeout(agent) else Pace(agent.step_s, agent.timeout_s)
        senses = sense_methods(agent) | ({"stick": self._steer} if motors.has_joystick else {})
        self._steps = Steps(agent.step_s, senses, self._locate, self, reads, process)
        self._device: _Device
        self._is_connected = threading.Event()
        self._newest: deque[tuple[bytes, float]] = deque(maxlen=1)
        """The result that waits for `act`, and when it arrived."""
        self._has_result = Bell()
        self._queue = SendQueue(lambda text: self._notices.append((text, "")))
        self._notices: deque[tuple[str, str]] = deque(maxlen=NOTICES_MAX)
        """The arguments for `Process.warn` that the connection's thread has left."""
        self._heartbeat_at_s = self._healthy_until_s = -math.inf

    def run(self) -> None:
        """Run until the process ends."""
        try:
            supervise(self._keep_connected, self._process, self._motors, self._reads)
        finally:
            if loss := self._queue.finish():
                self._process.warn(loss)
        # A signal has ended the agent. That is not a crash, unless a watchdog has sent it.
        if self._is_connected.is_set() and time.monotonic() < self._healthy_until_s:
            self._device.connection.close(RESTARTING)

    def run_unsupervised(self) -> None:
        """Run until the caller ends the threads. It must also catch their exceptions, as on virtual time."""
        start_thread(self._motors.run)
        self._keep_connected()

    # The connection.

    def _keep_connected(self) -> None:
        self._steps.start()
        start_thread(self._run_acts)
        while not self._process.ends:
            try:
                with contextlib.closing(self._connect()) as connection:
                    try:
                        self._listen(connection)
                    finally:
                        self._motors.on_disconnect()
                        self._is_connected.clear()
                        self._queue.disconnect()
            except OSError as error:
                time.sleep(RECONNECT_S)
                if not self._process.ends:
                    self._process.warn(f"waiting for the device: {error}")

    def _listen(self, connection: DeviceConnection) -> None:
        def send_report(report: str) -> None:
            connection.send([Message(MOTORS_TOPIC, report.encode())])

        motors, results = self._motors, ""
        motors.on_connect(connection.is_open, send_report)
        motors.note_listening()
        self._steps.on_connect()
        connection.subscribe(STOP_TOPIC, REFUSED_TOPIC, DEVICE_TOPIC)
        while True:
            messages, has_more = connection.receive(motors.beat_s / 2)
            for message in messages:
                if (topic := message.topic) == results:
                    if not message.retain:  # a retained result may have any age
                        self._newest.append((message.payload, motors.note_result()))
                elif topic == STOP_TOPIC:
                    motors.on_signal(message.payload)
                    self._queue.on_signal()
                elif topic == CONFIRMED_TOPIC:
                    self._queue.on_answer(message.payload)
                elif topic == REFUSED_TOPIC:
                    self._on_refusal(message.payload)
                elif topic == DEVICE_TOPIC and not self._is_connected.is_set():
                    results = self._on_introduction(connection, json.loads(message.payload))
            if not has_more:
                motors.note_listening()
                motors.report_call()
                if self._newest:
                    self._has_result.ring()

    def _on_introduction(self, connection: DeviceConnection, device: dict[str, Any]) -> str:
        """Begin to work with a device, and return the topic of its model's results."""
        name, site = device["device"], device["site"]
        self._notices.append((f"this is {name} of site {site}", ""))
        results = f"flock/v1/{site}/inference/{name}/{device['model']}" if "model" in device else ""
        if results:
            connection.subscribe(results)
        readings = f"flock/v1/{site}/sensor/{name}"
        # The device attributes reports to the agent whose heartbeat has come on the same connection.
        connection.send([] if self._hangs() else [HEARTBEAT])
        if confirms := bool(device.get("confirms")):
            connection.subscribe(CONFIRMED_TOPIC)
        self._queue.connect(connection.send, confirms=confirms)
        self._device = _Device(connection, readings, device.get("pose", "pose"))
        self._is_connected.set()
        return results

    def _on_refusal(self, payload: bytes) -> None:
        with contextlib.suppress(ValueError, TypeError, KeyError):
            refusal = json.loads(payload)
            text = "; ".join(filter(None, [refusal["reason"], refusal.get("remedy")]))
            self._notices.append(
                (f"refused: {refusal['topic']}: {text}", refusal.get("remedy") or text)
            )

    # The steps' outbox.

    def new_report(self) -> Report:
        """Wait until the device is connected, and return an empty report."""
        if not self._is_connected.is_set():
            self._is_connected.wait()
        return Report(self._device.readings)

    def add(self, report: Report) -> None:
        """Keep a report for the next `flush`."""
        self._queue.add(report.messages)

    def flush(self) -> None:
        """Send the reports in one write."""
        self._queue.flush()

    def end_step(self, report: Report) -> None:
        """Send the pose with all that is due, and print the notices."""
        now_s = time.monotonic()
        if now_s >= self._heartbeat_at_s + HEARTBEAT_S and not self._hangs():
            self._heartbeat_at_s, self._healthy_until_s = now_s, now_s + LOST_S
            report.messages.insert(0, HEARTBEAT)
        self.add(report)
        self.flush()
        while self._notices:
            self._process.warn(*self._notices.popleft())
        if now_s > self._act_due_at_s:
            self._process.warn(ACT_HANGS)

    def _hangs(self) -> bool:
        """Return whether the hardware or `act` is hanging. Missing heartbeats then tell the fleet and the board."""
        return self._motors.hangs() or time.monotonic() > self._act_due_at_s

    def _locate(self, report: Report) -> None:
        report_pose(self._agent, report, self._device.pose)

    def _steer(self, report: Report) -> None:
        stick = self._hardware.stick()
        self._motors.steer(stick)
        report.reading("stick", command=stick)  # a recording of it can train a model

    # Results.

    def _run_acts(self) -> None:
        while True:
            self._has_result.wait()
            if self._newest and not self._process.ends:
                payload, at_s = self._newest.pop()
                # A model that has not yet heard from a sensor would take the way for clear.
                if self._motors.is_usable(at_s) and self._steps.have_all_sensed():
                    self._act(Result(json.loads(payload)), at_s)

    def _act(self, result: Result, at_s: float) -> None:
        """Call `act`. Its error ends the agent, so that a rollout rejects the version, unless a joystick is needed."""
        report, version = Report(self._device.readings), result.message.get("version")
        lasts_s = self._pace.note(at_s, version) if self._pace else self._agent.timeout_s
        self._act_due_at_s = time.monotonic() + self._agent.act_timeout_s
        self._gate.begin_act(at_s, lasts_s, self._act_due_at_s)
        try:
            self._agent.act(result, report)
        except StoppedError as error:
            self._notices.append((str(error), ""))
        except Exception as error:
            if not self._motors.has_joystick:
                raise
            flaw = f"version {version} cannot drive: {describe_error(error)}"
            self._motors.drive((), at_s, lasts_s, flaw)
        finally:
            self._gate.end_act()
            self._act_due_at_s = math.inf
            if report.messages:
                self.add(report)
                self.flush()
