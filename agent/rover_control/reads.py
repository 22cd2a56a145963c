"""Calls a rover's sensors, and knows how long the running reads have taken."""

from __future__ import annotations

import asyncio
import math
import queue
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rover_control.errors import StoppedError
from rover_control.process import start_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from rover_control.process import Process

CATCH_S = 1
"""How long the agent has to catch a sensor error in a background task. This is about two of its steps."""
IDLE_S = 1
"""How long a thread waits for another sensor read before it exits. Starting one for each read would delay it."""
CANCEL_S: Final = 0.05
"""How often a waiting read checks whether its caller has given up."""
CLOSE_S: Final = 1
"""How long an exiting agent waits for the running reads."""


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


class Reads:
    """The reads of one rover's sensors."""

    def __init__(self, rover: object, process: Process) -> None:
        self._rover, self._process = rover, process
        self._reads: tuple[_Read, ...] = ()
        """Oldest first. Replaced as a whole, so that the motor thread can read it without a lock."""
        self._lock = threading.RLock()
        self._reads_change, self._may_read = threading.Condition(self._lock), True
        self._calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._idle_threads = threading.Semaphore(0)

    def oldest_s(self) -> float:
        """Return when the oldest running read began, or infinity."""
        if not (reads := self._reads):
            return math.inf
        return min(read.started_at_s for read in reads)

    def close(self) -> None:
        """Start no more reads, and wait briefly for the running ones. Some drivers crash if Python exits during one."""
        with self._reads_change:
            self._may_read = False
            self._reads_change.wait_for(lambda: self.oldest_s() == math.inf, timeout=CLOSE_S)

    def call(self, sensor: Callable[..., object], *arguments: object) -> float:
        """Call a sensor in this thread, unless the agent is exiting. Return how long that has taken."""
        read = _Read(sensor, time.monotonic())
        with self._lock:
            if not self._may_read:
                return 0
            self._reads += (read,)
        try:
            try:
                sensor(*arguments)
            finally:
                self._remove(read)
        except StoppedError as error:
            self._process.warn(str(error))
        return time.monotonic() - read.started_at_s

    async def read(self, sensor: Callable[[], Any]) -> Any:
        """Call a sensor in another thread when its turn comes, as `Control.read` describes."""
        answer: Future[tuple[Any, Exception | None]] = Future()
        read = _Read(_method_of(self._rover, sensor))
        if any(None in (other.method, read.method) for other in self._reads):
            self._process.warn(
                "a sensor read is waiting for another, because only the rover's own methods are read at the same time; "
                "if the sensors are independent, give each its own method in the rover's class"
            )
        if not self._idle_threads.acquire(blocking=False):
            start_thread(self._run_reads)
        with self._reads_change:
            self._reads += (read,)
        self._calls.put(partial(self._call_in_turn, sensor, read, answer))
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

    def _call_in_turn(
        self, sensor: Callable[[], Any], read: _Read, answer: Future[tuple[Any, Exception | None]]
    ) -> None:
        """Call a sensor when its turn comes, unless the caller gives up or the agent exits first."""
        outcome: tuple[Any, Exception | None]
        try:
            with self._reads_change:
                while not answer.cancelled() and self._must_wait(read):
                    self._reads_change.wait(CANCEL_S)
                if not self._may_read or not answer.set_running_or_notify_cancel():
                    return
                read.started_at_s = time.monotonic()
            outcome = sensor(), None
        except StoppedError as error:
            outcome = None, None
            self._process.warn(str(error))
        except Exception as error:  # noqa: BLE001 - `read` raises it again
            outcome = None, error
        finally:
            self._remove(read)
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

    def _remove(self, read: _Read) -> None:
        with self._lock:
            index = self._reads.index(read)
            self._reads = self._reads[:index] + self._reads[index + 1 :]
            if self._reads or not self._may_read:  # or else nobody is waiting
                self._reads_change.notify_all()

    def _end_if_failed(self, answer: Future[tuple[Any, Exception | None]]) -> None:
        if not answer.cancelled() and (error := answer.result()[1]) is not None:
            self._process.end(error)

    def _end_if_uncaught(self, error: Exception, tasks: set[Any]) -> None:
        """Make the agent exit if the error has crashed a task that nobody has awaited. asyncio would only log it."""
        # No public attribute says whether a task's exception has been retrieved.
        if any(task._log_traceback and task._exception is error for task in tasks):  # noqa: SLF001 - see above
            self._process.end(error)


def _method_of(rover: object, call: Any) -> object:
    """Return the function behind a method of the rover, or None for any other callable."""
    while isinstance(call, partial):
        call = call.func
    is_bound = getattr(call, "__self__", None) is rover
    if is_bound or getattr(type(rover), getattr(call, "__name__", ""), None) == call:
        return getattr(call, "__func__", call)
    return None
