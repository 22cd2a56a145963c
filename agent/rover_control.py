"""Calls a rover's motors and sensors on behalf of its agent, so that slow or failing hardware does not delay a stop.

flockmq supplies this module to agents on your machine, in Compose and on boards. If the swarm folder contains its own
rover_control.py, that file is used instead.

The module imports only the standard library, because the rest of flockmq is not installed in an agent's container.
Agents from the last release use it too, so its names and arguments must not change.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import math
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

__all__ = ["Control"]

STOP_TOPIC: Final = "local/flockmq/stop"
"""The topic on which the device publishes its reasons to stop the rover, keyed by cause."""
MOTORS_TOPIC: Final = "local/flockmq/motors"
"""The topic on which the agent reports that the motors have stopped for an operator, and whether a joystick waits."""
AUTOPILOT_CAUSES: Final = "model", "start"
"""The causes that block only the model's commands. The joystick still works."""
CHECK_S = 0.05
"""How often the motor thread checks whether the rover must stop."""
ANSWER_S = 1
"""How long `obey` waits for the retained reasons. A device answers at once, unless it is still starting."""
CATCH_S = 1
"""How long the agent has to catch a sensor error in a background task. This is about two of its steps."""
IDLE_S = 1
"""How long a thread waits for another sensor read before it exits. Starting one for each read would delay it."""
END_S = 5
"""How long an exiting agent waits for the motors to stop."""
EXIT_S = 3
"""How long it then waits for drivers to clean up and for their threads to finish."""
SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGTSTP]  # the last is Ctrl-Z
UNANSWERED: Final = (
    "its device has not said yet whether it may move; if this lasts, the device's config file lacks the line "
    'swarm = "FOLDER"'
)
NOT_LISTENING: Final[dict[str, object]] = {
    "unknown": "the agent cannot hear its device; if this lasts, check that it calls `await control.obey(mqtt)` each "
    "time it connects, and does not block its event loop"
}
"""Takes the place of the device's reasons while the agent cannot hear them."""
BEATS: Final = 4
"""How often within the timeout the connection's event loop shows that it is running."""
UNDECLARED: Final = (
    "the agent calls `control.steer`, but has not declared a joystick, so the model could drive before the hand-over; "
    "add the line `control.steer(0)` before `control.run`, with the arguments for `drive` that stop your rover, "
    "such as `control.steer((0, 0))` for steering and throttle"
)


class _Command(NamedTuple):
    """The arguments for the rover's `drive`, and when the agent asked for them."""

    values: tuple[Any, ...] = ()
    is_by_hand: bool = False
    at_s: float = -math.inf
    is_withdrawn: bool = False


@dataclass(eq=False)
class _Read:
    """A sensor read that is waiting for its turn or is still running."""

    method: object
    """The rover's method, or None for any other callable."""
    started_at_s: float = math.inf

    @property
    def is_running(self) -> bool:
        return self.started_at_s < math.inf

    def excludes(self, other: _Read) -> bool:
        """Return whether both reads may use the same sensor."""
        return self.method is None or other.method is None or self.method == other.method


class Control:
    """Sends the newest command to the motors, and stops them if the next command or a sensor read is overdue.

    The rover moves only while the agent can hear its device: it has called `obey` on an open connection, whose event
    loop is not blocked.

    If the agent has a joystick, `drive` is ignored until `steer(None)` hands over. This applies each time the agent
    starts or reconnects. A `stick` method of the rover declares a joystick, and so does a call of `steer` before `run`.

    Args:
        rover: The hardware, with the methods `drive` and `stop`. Both are called from the same thread.
        timeout_s: How long a command stays valid, and how long a read may take.
    """

    def __init__(self, rover: Any, timeout_s: float) -> None:
        self.rover, self._timeout_s = rover, timeout_s
        self._ends: list[BaseException | None] = []
        """The errors that make the agent exit, and None for a signal."""
        self._command, self._has_news = _Command(is_withdrawn=True), threading.Event()
        self._has_started = False
        self._has_joystick = inspect.getattr_static(rover, "stick", None) is not None
        self._awaits_joystick, self._is_steered = self._has_joystick, False
        self._warnings: set[str] = set()
        self._stop_reasons = NOT_LISTENING
        self._is_connected: Callable[[], bool] = lambda: False
        self._listened_at_s = -math.inf
        self._send_report: Callable[[str], None] = lambda _: None
        self._reported: tuple[object, bool] = None, False
        """The reasons that were answered last, and whether the joystick was awaited then."""
        self._reads: tuple[_Read, ...] = ()
        """Oldest first. Replaced as a whole, so that the motor thread can read it without a lock."""
        self._reads_change, self._may_read = threading.Condition(), True
        self._calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._idle_threads = threading.Semaphore(0)
        self._checked_at_s = time.monotonic()

    def drive(self, *command: Any) -> None:
        """Send a command to the motors. It replaces any earlier command that is still waiting.

        If the agent has a joystick, the command is ignored unless the joystick has handed over.

        Args:
            command: Any values, such as a speed, or steering and throttle. They are passed to the rover's `drive`.
        """
        if self._awaits_joystick:
            self._warn("the model does not drive until the joystick hands over")
        elif not self._is_steered:
            self._ask_for(_Command(command, at_s=time.monotonic()))

    def steer(self, stick: Any) -> None:
        """Send a joystick command to the motors. It overrides `drive`, and works even if the model's camera has failed.

        Call this repeatedly. If the calls stop, the rover stops too. The model never takes over by itself.
        If no joystick was declared before `run`, this stops the rover and ends the agent.

        Args:
            stick: The value for the rover's `drive`, or a list, tuple or array of its arguments. None hands over to
                the model, and the rover stops until the next `drive`.
        """
        if self._has_started and not self._has_joystick:
            self.stop()
            self._ends.append(SystemExit(UNDECLARED))
            return
        if stick is not None:
            self._is_steered = True
            is_several = isinstance(stick, Iterable) and not isinstance(
                stick, Mapping | str | bytes
            )
            values = tuple(stick) if is_several else (stick,)
            self._ask_for(_Command(values, is_by_hand=True, at_s=time.monotonic()))
        elif self._is_steered:
            self.stop()
            self._is_steered = False
        self._has_joystick, self._awaits_joystick = True, False

    def _warn(self, text: str) -> None:
        """Print a text once per connection. The motor thread never calls this, because the output may block."""
        if text not in self._warnings:
            self._warnings.add(text)
            print(text, flush=True)  # noqa: T201 - the agent's log is its output

    def _ask_for(self, command: _Command) -> None:
        self._command = command
        self._has_news.set()

    def stop(self) -> None:
        """Stop the rover until the next command."""
        self._ask_for(self._command._replace(is_withdrawn=True))

    async def obey(self, mqtt: Any) -> None:
        """Let the device stop the rover, for example after a camera failure or `flockmq swarm stop`.

        Call this each time the agent connects. Stop requests bypass `mqtt.messages`, so unread messages do not delay
        them. Once the rover's `stop` has returned, the device is told so, and `flockmq swarm stop` lists the rover as
        stopped. A joystick must hand over again, because the agent may not have read it while it was disconnected.

        Args:
            mqtt: The connected `aiomqtt.Client`.
        """

        def on_message(_client: object, _data: object, message: Any) -> None:
            self._set_stop_reasons(_decode_reasons(message.payload))
            has_answered.set()

        def send_report(report: str) -> None:
            with contextlib.suppress(RuntimeError):  # the connection's event loop has ended
                loop.call_soon_threadsafe(paho.publish, MOTORS_TOPIC, report)

        def is_connected() -> bool:
            return paho.socket() is connection

        def beat() -> None:
            if self._is_connected is is_connected and is_connected():
                self._listened_at_s = time.monotonic()
                loop.call_later(self._timeout_s / BEATS, beat)

        self._set_stop_reasons(NOT_LISTENING)  # those of the last connection are outdated
        paho = mqtt._client  # noqa: SLF001 - aiomqtt has no callbacks or connection state of its own
        connection = paho.socket()  # a client that reconnects gets another
        loop = asyncio.get_running_loop()
        self._is_connected, self._send_report = is_connected, send_report
        beat()
        self._warnings.clear()
        if self._has_joystick:
            self._awaits_joystick = True
            self.stop()
        has_answered = asyncio.Event()
        paho.message_callback_add(STOP_TOPIC, on_message)
        await mqtt.subscribe(STOP_TOPIC)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                await has_answered.wait()
        if not has_answered.is_set():
            self._set_stop_reasons({"unknown": UNANSWERED})

    def hangs(self) -> bool:
        """Return whether a motor command or a sensor read has been running for longer than the timeout."""
        return time.monotonic() - min(self._checked_at_s, self._oldest_read_s()) > self._timeout_s

    async def read(self, sensor: Callable[[], Any]) -> Any:
        """Call a sensor in a daemon thread, so that a hanging read cannot keep the agent from exiting.

        Only different methods of the rover are read at the same time. Any other callable, such as a lambda, runs alone.
        A `functools.partial` counts as the callable that it wraps.

        If the sensor raises an exception, so does this method. The agent exits unless it catches the exception. That
        also applies in a background task, and after the caller has stopped waiting.
        """
        answer: Future[tuple[Any, Exception | None]] = Future()
        read = _Read(_method_of(self.rover, sensor))
        if any(None in (other.method, read.method) for other in self._reads):
            self._warn(
                "a sensor read is waiting for another, because only the rover's own methods are read at the same time; "
                "if the sensors are independent, give each its own method in the rover's class"
            )
        if not self._idle_threads.acquire(blocking=False):
            threading.Thread(target=self._run_reads, daemon=True).start()
        with self._reads_change:
            self._reads += (read,)
        self._calls.put(partial(self._call, sensor, read, answer))
        try:
            value, error = await asyncio.wrap_future(answer)
        except asyncio.CancelledError:
            answer.add_done_callback(self._end_if_failed)
            raise
        if error is None:
            return value
        asyncio.get_running_loop().call_later(
            CATCH_S, self._end_if_uncaught, error, asyncio.all_tasks()
        )
        raise error

    def run(self, agent: Callable[..., None], *arguments: object) -> None:
        """Run the agent until it returns, a signal arrives or any thread fails. Then stop the motors."""
        self._has_started = True
        self.stop()  # an earlier `steer` has only declared the joystick
        threading.excepthook = lambda failure: self._ends.append(failure.exc_value)
        has_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
        for number in SIGNALS + ([] if has_nohup else [signal.SIGHUP]):
            signal.signal(number, lambda *_: self._ends.append(None))
        motors = threading.Thread(target=self._run_motors, daemon=True)
        program = threading.Thread(target=agent, args=arguments, daemon=True)
        motors.start()
        program.start()
        while program.is_alive() and not self._ends:
            time.sleep(CHECK_S)
        self._ends.append(None)
        motors.join(END_S)
        with self._reads_change:  # some drivers crash if Python exits during a read
            self._may_read = False
            self._reads_change.wait_for(lambda: self._oldest_read_s() == math.inf, timeout=1)
        forced_exit = threading.Timer(EXIT_S, os._exit, [any(self._ends) or motors.is_alive()])
        forced_exit.daemon = True
        forced_exit.start()  # Python would wait for ever for a thread that a driver has started
        for error in filter(None, self._ends):
            raise error
        if motors.is_alive():
            sys.exit("a motor command is hanging, so the motors may still be running")

    # Motors.

    def _run_motors(self) -> None:
        """Send commands to the motors, one at a time. The last command is always a stop, even after an error."""
        is_moving, told_reason = False, ""
        try:
            self.rover.stop()  # the previous agent may have been killed at full speed
            while not self._ends:
                if has_news := self._has_news.wait(CHECK_S):
                    self._has_news.clear()
                self._checked_at_s = time.monotonic()
                too_old_s = self._checked_at_s + CHECK_S - self._timeout_s  # by the next check
                command = self._command
                is_listening = self._is_connected() and self._listened_at_s >= too_old_s
                device_reasons = self._stop_reasons if is_listening else NOT_LISTENING
                is_idle = command.is_withdrawn and device_reasons is NOT_LISTENING
                reason = "" if is_idle else _why_blocked(command, device_reasons)
                if self._oldest_read_s() < too_old_s:
                    reason = "a sensor read is hanging"
                if (
                    not reason
                    and is_moving
                    and command.at_s < too_old_s
                    and not command.is_withdrawn
                ):
                    source = "joystick commands" if command.is_by_hand else "inference results"
                    reason = f"{source} are no longer arriving"
                if reason and reason != told_reason:
                    self.rover.stop()
                    is_moving = False
                    print(f"the rover stops because {reason}", flush=True)  # noqa: T201 - the agent's log is its output
                elif command.is_withdrawn:
                    if is_moving:
                        self.rover.stop()
                    is_moving = False
                elif has_news and not reason and command.at_s >= too_old_s and not self._ends:
                    self.rover.drive(*command.values)
                    is_moving = True
                told_reason = reason
                if device_reasons is not NOT_LISTENING:
                    self._report(device_reasons)
        finally:
            self.rover.stop()

    def _report(self, reasons: dict[str, object]) -> None:
        """Answer the reasons that the motors have just followed. Each message of the device gets its own answer."""
        answered, awaited_joystick = self._reported
        if reasons is not answered or self._awaits_joystick != awaited_joystick:
            self._reported = reasons, (awaits_joystick := self._awaits_joystick)
            report = {"stopped": "operator" in reasons, "awaits_joystick": awaits_joystick}
            self._send_report(json.dumps(report))

    def _set_stop_reasons(self, reasons: dict[str, object]) -> None:
        """Store the device's reasons. A command that they have blocked is never carried out later."""
        if _why_blocked(self._command, self._stop_reasons):
            self.stop()
        self._stop_reasons = reasons
        if _why_blocked(self._command, self._stop_reasons):
            self.stop()

    # Sensors.

    def _run_reads(self) -> None:
        """Read one sensor after another, until no read has needed this thread for IDLE_S."""
        while True:
            try:
                call = self._calls.get(timeout=IDLE_S)
            except queue.Empty:
                if self._idle_threads.acquire(blocking=False):  # or else a read counts on it
                    return
            else:
                call()
                del call  # it holds the sensor's value, which may be a driver's buffer
                self._idle_threads.release()

    def _call(
        self, sensor: Callable[[], Any], read: _Read, answer: Future[tuple[Any, Exception | None]]
    ) -> None:
        """Call a sensor when its turn comes, unless the caller gives up or the agent exits first."""
        outcome: tuple[Any, Exception | None]
        try:
            with self._reads_change:
                while not answer.cancelled() and self._must_wait(read):
                    self._reads_change.wait(CHECK_S)
                if not self._may_read or not answer.set_running_or_notify_cancel():
                    return
                read.started_at_s = time.monotonic()
            outcome = sensor(), None
        except Exception as error:  # noqa: BLE001 - `read` raises it again
            outcome = None, error
        finally:
            with self._reads_change:
                self._reads = tuple(other for other in self._reads if other is not read)
                self._reads_change.notify_all()
        answer.set_result(outcome)

    def _must_wait(self, read: _Read) -> bool:
        """Return whether a read is excluded by a running one, or by an earlier one that is next in line.

        A lambda that is waiting for a slow method thus does not delay other methods, nor can they overtake it for ever.
        """
        next_in_line: list[_Read] = []
        for earlier in self._reads[: self._reads.index(read)]:
            if not any(map(earlier.excludes, next_in_line)):
                next_in_line.append(earlier)
        running = [other for other in self._reads if other.is_running]
        return any(map(read.excludes, running + next_in_line))

    def _oldest_read_s(self) -> float:
        return min((read.started_at_s for read in self._reads), default=math.inf)

    def _end_if_failed(self, answer: Future[tuple[Any, Exception | None]]) -> None:
        if not answer.cancelled() and (error := answer.result()[1]) is not None:
            self._ends.append(error)

    def _end_if_uncaught(self, error: Exception, tasks: set[Any]) -> None:
        """Make the agent exit if the error has crashed a task that nobody has awaited. asyncio would only log it."""
        # No public attribute says whether a task's exception has been retrieved.
        if any(task._log_traceback and task._exception is error for task in tasks):  # noqa: SLF001 - see above
            self._ends.append(error)


def _why_blocked(command: _Command, reasons: dict[str, object]) -> str:
    """Return those of the device's reasons that block a command."""
    return "; ".join(
        str(reason)
        for cause, reason in reasons.items()
        if not (command.is_by_hand and cause in AUTOPILOT_CAUSES)
    )


def _decode_reasons(payload: bytes) -> dict[str, object]:
    """Return the reasons in a message on STOP_TOPIC. A message that cannot be decoded stops the rover."""
    with contextlib.suppress(ValueError):
        if isinstance(reasons := json.loads(payload or b"{}"), dict):
            return {cause: reason or cause for cause, reason in reasons.items()}
    return {"unknown": f"{STOP_TOPIC} has {payload[:80]!r}"}


def _method_of(rover: object, call: Any) -> object:
    """Return the function behind a method of the rover, or None for any other callable."""
    while isinstance(call, partial):
        call = call.func
    is_bound = getattr(call, "__self__", None) is rover
    if is_bound or getattr(type(rover), getattr(call, "__name__", ""), None) == call:
        return getattr(call, "__func__", call)
    return None
