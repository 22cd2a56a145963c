"""Runs blocking code on virtual time, in threads that take turns with the event loop.

Only one of them runs at any moment. A thread runs until it sleeps, or waits for a lock, an event or a queue, and takes
no virtual time for that. So code that was written for real threads runs unchanged, and always in the same order.
"""

from __future__ import annotations

import asyncio
import queue
import socket
import sys
import threading
import time
import traceback
from _thread import allocate_lock
from collections import deque
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar
from unittest.mock import patch

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Program", "Scheduler", "current_thread", "lockstep_threads"]

T = TypeVar("T")

TURN_S_MAX = 60.0
"""The real time after which a thread counts as stuck. A large library takes seconds to import on a slow machine."""
LATE_S: Final = 1e-6
"""Each wait lasts this much longer than asked, as a real one does. Code that waits for a deadline relies on that."""
KILLS_MAX: Final = 100
"""How often a thread may catch its end, as a bare `except` in a loop does, before it is left behind."""
_own: Final = threading.local()
_start_real_thread: Final = threading.Thread.start


class _Killed(BaseException):
    """Unwinds a thread whose program has been killed."""


def current_thread() -> LockstepThread | None:
    """Return the calling thread, if it runs in lockstep."""
    return getattr(_own, "thread", None)


class Scheduler:
    """Gives the threads of some programs their turns. Create it in the event loop."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._due: deque[Callable[[], object]] = deque()
        self._is_running = False

    def call(self, function: Callable[[], object]) -> None:
        """Call a function in the event loop's thread, at once or when the running thread waits."""
        self._due.append(function)
        if self._is_running:
            return
        self._is_running = True
        try:
            while self._due:
                self._due.popleft()()
        finally:
            self._is_running = False


class Program:
    """The threads of one simulated process. The first exception in any of them ends them all.

    Args:
        scheduler: Is shared by all programs that share objects.
        surroundings: Returns a context manager that is entered for each turn.
        harmless: The exceptions that end only their own thread.

    Attributes:
        failure: Gets that exception as its result.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        surroundings: Callable[[], AbstractContextManager[object]],
        harmless: tuple[type[Exception], ...] = (),
    ) -> None:
        self.scheduler, self.surroundings, self.harmless = scheduler, surroundings, harmless
        self.failure: asyncio.Future[BaseException] = scheduler.loop.create_future()
        self.threads: dict[LockstepThread, None] = {}
        self.is_killed = False

    def start_thread(self, function: Callable[[], object]) -> LockstepThread:
        """Run a function in a new thread."""
        thread = LockstepThread(self, function)
        self.threads[thread] = None
        thread.wake()
        return thread

    def fail(self, error: BaseException) -> None:
        """End the program because of an exception."""
        if not self.failure.done():
            self.failure.set_result(error)
        self.kill()

    def kill(self) -> None:
        """End all threads. Their `finally` blocks run, but cannot wait."""
        self.is_killed = True
        for thread in list(self.threads):
            thread.wake()


class LockstepThread:
    """A real thread that runs only while the event loop waits for it."""

    def __init__(self, program: Program, function: Callable[[], object]) -> None:
        self.program, self._scheduler, self._function = program, program.scheduler, function
        self._may_run, self._has_paused = allocate_lock(), allocate_lock()
        self._may_run.acquire()
        self._has_paused.acquire()
        self._thread: threading.Thread | None = None
        self._is_waiting = True
        self._timeout_s: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._error: BaseException | None = None
        self._kills = 0
        self._runs = _Lock()
        self._runs.acquire()

    # These are called in the thread itself.

    def wait(self, timeout_s: float | None = None) -> None:
        """Let the others run until `wake` is called, or this much virtual time has passed."""
        if not self.program.is_killed:
            self._is_waiting, self._timeout_s = True, timeout_s
            self._has_paused.release()
            self._may_run.acquire()
        if self.program.is_killed:
            self._kills += 1
            if self._kills > KILLS_MAX:
                self._has_paused.release()
                self._may_run.acquire()  # for ever
            raise _Killed

    def call_in_loop(self, function: Callable[[], T]) -> T:
        """Call a function in the event loop's thread, and return its result or raise its exception."""
        outcome: list[Any] = []

        def call() -> None:
            try:
                outcome[:] = function(), None
            except Exception as error:  # noqa: BLE001 - it is raised below
                outcome[:] = None, error
            self.wake()

        self._scheduler.call(call)
        self.wait()
        result: T
        result, error = outcome
        if error is not None:
            raise error
        return result

    def _run(self) -> None:
        _own.thread = self
        try:
            with suppress(_Killed, *self.program.harmless):
                self._function()
        except BaseException as error:  # noqa: BLE001 - it ends the program, as `sys.exit` does too
            self._error = error
        del self.program.threads[self]
        self._runs.release()
        self._has_paused.release()

    # These are called in other threads.

    def wake(self) -> None:
        """Give the thread its next turn, if it is waiting."""
        if self._is_waiting:
            self._is_waiting = False
            self._scheduler.call(self._take_turn)

    def is_alive(self) -> bool:
        """Return whether the thread's function has yet to return."""
        return self._runs.locked()

    def join(self, timeout: float | None = None) -> None:
        """Wait until the thread's function has returned."""
        if self._runs.acquire(timeout=-1 if timeout is None else timeout):
            self._runs.release()

    def _take_turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        with self.program.surroundings():
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, daemon=True)
                _start_real_thread(self._thread)
            else:
                self._may_run.release()
            has_paused = self._has_paused.acquire(timeout=TURN_S_MAX)
        if error := self._error if has_paused else self._describe_stall():
            self.program.fail(error)
        elif self._is_waiting and self._timeout_s is not None:
            self._timer = self._scheduler.loop.call_later(self._timeout_s + LATE_S, self.wake)

    def _describe_stall(self) -> ConfigError:
        assert self._thread is not None
        frame = sys._current_frames().get(self._thread.ident or 0)  # noqa: SLF001 - it is documented
        return ConfigError(
            f"a thread has been running for {TURN_S_MAX:g} s of real time, while virtual time stands still; "
            "wait only with time.sleep, or with Lock, Event and Queue. It is here:\n"
            + "".join(traceback.format_stack(frame)[-4:])
        )


class _Lock:
    """A lock for which a lockstep thread waits on virtual time. To other threads, it is an ordinary one."""

    def __init__(self) -> None:
        self._real = allocate_lock()
        self._waiting: list[LockstepThread] = []
        self.locked, self._at_fork_reinit = self._real.locked, self._real._at_fork_reinit  # type: ignore[attr-defined]  # noqa: SLF001 - `threading` calls it

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:  # noqa: FBT001, FBT002 - as in `threading.Lock`
        if (thread := current_thread()) is None or not blocking:
            return self._real.acquire(blocking, timeout)
        until_s = time.monotonic() + timeout
        while not self._real.acquire(blocking=False):
            left_s = None if timeout < 0 else until_s - time.monotonic()
            if left_s is not None and left_s < 0:
                return False
            self._waiting.append(thread)
            try:
                thread.wait(left_s)
            finally:
                self._waiting.remove(thread)
        return True

    __enter__ = acquire

    def release(self) -> None:
        self._real.release()
        for thread in self._waiting[:]:
            thread.wake()

    def __exit__(self, *_: object) -> None:
        self.release()


class _NewLock:
    """Takes the place of `threading.Lock`. It is a class, since type annotations use that name."""

    def __new__(cls) -> Any:
        return allocate_lock() if current_thread() is None else _Lock()


@contextmanager
def lockstep_threads() -> Iterator[None]:
    """Let lockstep threads sleep, wait and start further threads on virtual time. Other threads notice nothing."""
    real_sleep, real_connect = time.sleep, socket.socket.connect

    def clock(owner: Any, name: str, virtual: str = "monotonic") -> AbstractContextManager[object]:
        real = getattr(owner, name)
        return patch.object(
            owner, name, lambda: getattr(time, virtual)() if current_thread() else real()
        )

    def sleep(seconds: float) -> None:
        if (thread := current_thread()) is None or seconds < 0:
            real_sleep(seconds)
        else:
            thread.wait(seconds)

    def start(new: Any) -> None:
        if (thread := current_thread()) is None:
            _start_real_thread(new)
        else:
            started = thread.program.start_thread(new.run)
            new.is_alive, new.join = started.is_alive, started.join

    def connect(own: socket.socket, address: Any) -> None:
        if current_thread() is not None:
            own.close()
            raise ConfigError(
                f"it connects to {address}, but other programs run on real time; let `create_simulator(seed)` of "
                "shared_simulator.py return the simulator, and call that directly"
            )
        real_connect(own, address)

    with (
        patch.object(time, "sleep", sleep),
        clock(time, "perf_counter"),
        clock(time, "perf_counter_ns", "monotonic_ns"),
        clock(queue, "time"),  # these two modules have imported the real clock by name
        clock(threading, "_time"),
        patch.multiple(threading, Lock=_NewLock, _allocate_lock=_NewLock),
        patch.object(threading.Thread, "start", start),
        patch.object(socket.socket, "connect", connect),
    ):
        yield
