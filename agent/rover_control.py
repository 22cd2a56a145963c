"""Calls a rover's motors and sensors for its agent, so that slow or failing hardware does not delay a stop.

flockmq supplies this module to agents on the laptop, in Compose and on boards. It imports only the standard library,
since an agent's container has nothing else of flockmq. A file of this name in the swarm's folder takes its place.

Agents of earlier folders use it too, so its names and arguments stay. It must also work with a device of any release.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from functools import partial
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

__all__ = ["Control"]

STOP_TOPIC: Final = "local/flockmq/stop"
"""The device's reasons why the rover must stand, by cause."""
CHECK_S = 0.05
"""The time between two checks for a reason to stop."""
ANSWER_S = 1
"""How long `obey` waits for the retained reasons. Devices up to release 0.13.0 have none, and others answer at once."""
CATCH_S = 1
"""How long a sensor's error may lie in a task that nobody has awaited. An estimate: two steps of an agent."""
END_S = 5
"""How long an agent that ends waits for the motors."""
EXIT_S = 3
"""How long it then waits for drivers to clean up, and for their threads."""
SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGTSTP]  # the last is Ctrl-Z


class _Command(NamedTuple):
    """The arguments for the rover's `drive`, and when the agent asked for them."""

    values: tuple[Any, ...] = ()
    is_by_hand: bool = False
    at_s: float = -math.inf


class _Read(NamedTuple):
    """A call of a sensor that has not returned yet."""

    sensors: list[object]
    since_s: float


class Control:
    """Gives the motors the newest command, and stops them if the next one, or a sensor's read, takes `timeout_s`.

    Args:
        rover: The hardware, with the methods `drive` and `stop`. One thread calls both.
        timeout_s: How long a command stays valid, and how long a read may take.
    """

    def __init__(self, rover: Any, timeout_s: float) -> None:
        self.rover, self._timeout_s = rover, timeout_s
        self._ends: list[BaseException | None] = []
        """The errors that end the agent, and None for a signal."""
        self._command, self._has_news = _Command(), threading.Event()
        self._is_steered = False
        self._stop_reasons: dict[str, object] = {}
        self._reads: tuple[_Read, ...] = ()
        """Replaced as a whole, so that the motors' thread needs no lock to look at it."""
        self._reads_change, self._may_read = threading.Condition(), True
        self._checked_at_s = time.monotonic()

    def drive(self, *command: Any, speed_mps: Any = None) -> None:
        """Ask for a command, in place of any that still waits for the motors. It is ignored while a person steers.

        Args:
            command: Any values, such as a speed, or steering and throttle. The rover's `drive` gets them as they are.
            speed_mps: The command's name in the folders of release 0.13.0.
        """
        if not self._is_steered:
            self._ask_for(_Command(command or (speed_mps,), at_s=time.monotonic()))

    def steer(self, stick: Any) -> None:
        """Pass on a person's command, which overrules `drive`, and also moves a rover whose model is blind.

        If these calls cease, the rover stands. It never goes back to `drive` by itself.

        Args:
            stick: The value for the rover's `drive`, or a list, tuple or array of its arguments. None hands over: the
                rover stands until the next `drive`.
        """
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

    def _ask_for(self, command: _Command) -> None:
        self._command = command
        self._has_news.set()

    def stop(self) -> None:
        """Ask for a stop, which lasts until the next command."""
        self._ask_for(self._command._replace(at_s=-math.inf))

    async def obey(self, mqtt: Any) -> None:
        """Let the device stop the rover, as for a blind camera or `flockmq swarm stop`. Call this after each connect.

        The device's reasons bypass `mqtt.messages`, so they wait for nothing that the agent has yet to read.

        Args:
            mqtt: The connected `aiomqtt.Client`.
        """

        def on_message(_client: object, _data: object, message: Any) -> None:
            self._set_stop_reasons(_decode_reasons(message.payload))
            has_answered.set()

        has_answered = asyncio.Event()
        mqtt._client.message_callback_add(STOP_TOPIC, on_message)  # noqa: SLF001 - aiomqtt has no callbacks of its own
        await mqtt.subscribe(STOP_TOPIC)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                await has_answered.wait()
        if not has_answered.is_set():
            self._set_stop_reasons({})

    def hangs(self) -> bool:
        """Return whether a call of the motors or of a sensor is overdue."""
        return time.monotonic() - min(self._checked_at_s, self._oldest_read_s()) > self._timeout_s

    async def read(self, sensor: Callable[[], Any]) -> Any:
        """Call a sensor in a daemon thread, so that a hanging read cannot keep the agent from ending.

        A read waits only for an earlier one of the same sensor. The sensor's error is raised here. It ends the agent if
        nobody catches it, also if it ends only a background task, or if the caller has given up waiting.
        """
        answer: Future[tuple[Any, Exception | None]] = Future()
        threading.Thread(target=self._call, args=(sensor, answer), daemon=True).start()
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
        """Run the agent until it returns, a signal comes or any thread fails. Then stop the motors."""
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
        with self._reads_change:  # some drivers crash if Python ends during a read
            self._may_read = False
            self._reads_change.wait_for(lambda: not self._reads, timeout=1)
        forced_exit = threading.Timer(EXIT_S, os._exit, [any(self._ends) or motors.is_alive()])
        forced_exit.daemon = True
        forced_exit.start()  # Python would wait for ever for a thread that a driver has started
        for error in filter(None, self._ends):
            raise error
        if motors.is_alive():
            sys.exit("a command to the motors hangs, so they may still run")

    # Motors.

    def _run_motors(self) -> None:
        """Give the motors one command after the other. However that ends, the last one is a stop."""
        is_moving, told_reason = False, ""
        try:
            self.rover.stop()  # the previous agent may have been killed at full speed
            while not self._ends:
                if has_news := self._has_news.wait(CHECK_S):
                    self._has_news.clear()
                self._checked_at_s = time.monotonic()
                too_old_s = self._checked_at_s + CHECK_S - self._timeout_s  # by the next check
                command = self._command
                reason = self._why_device_stops(command)
                if self._oldest_read_s() < too_old_s:
                    reason = "a sensor's read hangs"
                if not reason and is_moving and command.at_s < too_old_s:
                    source = "the commands by hand" if command.is_by_hand else "the model's results"
                    reason = f"{source} have ceased"
                if reason and reason != told_reason:
                    self.rover.stop()
                    is_moving = False
                    print(f"the rover stops, since {reason}", flush=True)  # noqa: T201 - the agent's log is its output
                elif has_news and not reason and command.at_s >= too_old_s and not self._ends:
                    self.rover.drive(*command.values)
                    is_moving = True
                told_reason = reason
        finally:
            self.rover.stop()

    def _why_device_stops(self, command: _Command) -> str:
        """Return the device's reasons against a command. A person at the stick needs no model."""
        return "; ".join(
            str(reason)
            for cause, reason in self._stop_reasons.items()
            if not (command.is_by_hand and cause == "model")
        )

    def _set_stop_reasons(self, reasons: dict[str, object]) -> None:
        """Take the device's reasons. A command from before their end is never carried out."""
        if self._why_device_stops(self._command):
            self.stop()
        self._stop_reasons = reasons
        if self._why_device_stops(self._command):
            self.stop()

    # Sensors.

    def _call(
        self, sensor: Callable[[], Any], answer: Future[tuple[Any, Exception | None]]
    ) -> None:
        """Call a sensor once no other read of it runs, unless the caller gives up or the agent ends before."""
        sensors = _sensors_of(sensor, self.rover)
        with self._reads_change:
            while not answer.cancelled() and self._is_reading(sensors):
                self._reads_change.wait(CHECK_S)
            if not self._may_read or not answer.set_running_or_notify_cancel():
                return
            read = _Read(sensors, time.monotonic())
            self._reads += (read,)
        outcome: tuple[Any, Exception | None]
        try:
            outcome = sensor(), None
        except Exception as error:  # noqa: BLE001 - `read` raises it again
            outcome = None, error
        finally:
            with self._reads_change:
                self._reads = tuple(other for other in self._reads if other is not read)
                self._reads_change.notify_all()
        answer.set_result(outcome)

    def _is_reading(self, sensors: list[object]) -> bool:
        return any(sensor in read.sensors for read in self._reads for sensor in sensors)

    def _oldest_read_s(self) -> float:
        return min((read.since_s for read in self._reads), default=math.inf)

    def _end_if_failed(self, answer: Future[tuple[Any, Exception | None]]) -> None:
        if not answer.cancelled() and (error := answer.result()[1]) is not None:
            self._ends.append(error)

    def _end_if_uncaught(self, error: Exception, tasks: set[Any]) -> None:
        """End the agent if the error has ended a task that nobody has awaited. asyncio would at most log that."""
        # No public attribute says whether a task's exception has been retrieved.
        if any(task._log_traceback and task._exception is error for task in tasks):  # noqa: SLF001 - see above
            self._ends.append(error)


def _decode_reasons(payload: bytes) -> dict[str, object]:
    """Return the reasons of a message on STOP_TOPIC. One that is not understood stops the rover."""
    with contextlib.suppress(ValueError):
        if isinstance(reasons := json.loads(payload or b"{}"), dict):
            return {cause: reason or cause for cause, reason in reasons.items()}
    return {"unknown": f"{STOP_TOPIC} has {payload[:80]!r}"}


def _sensors_of(call: object, rover: object) -> list[object]:
    """Return a key for each sensor that a callable reads, although each read may make a new lambda or partial.

    A method is one sensor, whatever its arguments are. A function counts as those methods of the rover that it names.
    Other functions are one sensor if they have the same text, and use the same objects.
    """
    if isinstance(call, partial):
        return _sensors_of(call.func, rover)
    if not isinstance(call, FunctionType):
        return [call]
    code = call.__code__
    methods = [name for name in code.co_names if callable(getattr(type(rover), name, None))]
    if methods:
        return [getattr(rover, name) for name in methods]
    used = [*(call.__defaults__ or ())]
    for cell in call.__closure__ or ():
        with contextlib.suppress(ValueError):  # the variable is not assigned yet
            used.append(cell.cell_contents)
    made_anew = MethodType | BuiltinMethodType | str | int | float
    keys = [each if isinstance(each, made_anew) else id(each) for each in used]
    return [(code.co_code, code.co_names, code.co_consts, keys)]
