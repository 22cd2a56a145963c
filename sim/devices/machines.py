"""Many machines in one event loop: each has its own clocks, and its process can be paused or killed.

Every callback of asyncio runs in a context that it inherits from whoever scheduled it. A context variable therefore
tells to which process a callback belongs. The loop holds back the callbacks of a process that is paused, and a killed
process is one that is paused for ever, so none of its `finally` blocks runs.

Nothing real decides the order of events. Work for threads runs in the loop after a drawn delay, the system's randomness
comes from the seed, CPU time stands still, and objects that are kept in sets are hashed by a serial number.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import time
from contextlib import ExitStack, contextmanager
from contextvars import Context, ContextVar
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar
from unittest.mock import patch

from flockmq.testing.virtual_time import VirtualLoop, virtual_clocks
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Iterator

__all__ = ["Machine", "MachineLoop", "Process", "current", "hashed_by_serial", "running"]

T = TypeVar("T")

THREAD_S: Final = 0.004
"""The longest time until work for a thread is done, and again until its result is known, on a healthy machine."""
UPTIME_NS: Final = 20 * 10**9
"""The monotonic clock of a machine whose power has just returned."""

_PROCESS: ContextVar[Process] = ContextVar("process")


class Machine:
    """A machine with an address and clocks."""

    def __init__(self, name: str, address: str, seed: int) -> None:
        self.name, self.address = name, address
        self.random = stream(seed, f"machine {name}")
        self.has_power = True
        self.wall_offset_ns = 0
        """By how much the wall clock is wrong."""
        self.has_clock_battery = True
        self.steady_offset_ns = 0
        self.thread_s = THREAD_S

    def restore_power(self) -> None:
        """Switch the machine on, so that its monotonic clock begins anew."""
        self.has_power = True
        self.steady_offset_ns = UPTIME_NS - Context().run(time.monotonic_ns)


class Process:
    """One run of a program on a machine."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.pauses = 0
        """The number of reasons for which the process does not run."""
        self.held: list[asyncio.Handle] = []
        self.context = Context()
        self.context.run(_PROCESS.set, self)
        self._loop = loop = asyncio.get_running_loop()
        assert isinstance(loop, MachineLoop), "processes need `running`"
        loop.processes.append(self)

    def spawn(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task in this process."""
        return self._loop.create_task(coroutine, context=self.context.copy())

    def pause(self) -> None:
        """Run no callback until `resume`."""
        self.pauses += 1

    def resume(self) -> None:
        """End one pause. After the last, the callbacks that became due run in their order."""
        self.pauses -= 1
        if not self.pauses:
            self._loop._ready.extend(self.held)  # type: ignore[attr-defined]  # asyncio has no API for this
            self.held.clear()


def current() -> Process:
    """Return the process whose callback is running."""
    return _PROCESS.get()


class _Task(asyncio.Task[Any]):
    """A task of a `MachineLoop`. asyncio's own class cannot get another hash."""


class MachineLoop(VirtualLoop):
    """A loop on virtual time that starts no threads."""

    def __init__(self) -> None:
        super().__init__()
        self.processes: list[Process] = []
        self.set_task_factory(lambda loop, work, **options: _Task(work, loop=loop, **options))

    def run_in_executor(  # type: ignore[override]  # typeshed's needs a TypeVarTuple
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a function in the loop after a delay, and pass on its result after another."""
        machine, future = current().machine, self.create_future()

        def work() -> None:
            if future.cancelled():
                return
            try:
                outcome: tuple[Any, Any] = future.set_result, func(*args)
            except Exception as error:  # noqa: BLE001 - the caller gets it
                outcome = future.set_exception, error
            self.call_later(machine.random.random() * machine.thread_s, finish, *outcome)

        def finish(settle: Callable[[Any], None], value: object) -> None:
            if not future.done():
                settle(value)

        self.call_later(machine.random.random() * machine.thread_s, work)
        return future

    def skip(self, seconds: float) -> None:
        """Let time pass in one step. Each timer that becomes due fires once, as if all processes had stood still."""
        self._virtual.passed_ns += round(seconds * 1e9)
        # After months a float no longer resolves nanoseconds, and asyncio would never find a timer due.
        self._clock_resolution = max(1e-9, 4 * math.ulp(self.time()))

    def end_processes(self) -> None:
        """Cancel all tasks, also those of killed processes, and let them end. Their failures no longer count."""
        self.set_exception_handler(lambda *_: None)
        for process in self.processes:
            process.pauses = 1
            process.resume()
        while tasks := asyncio.all_tasks(self):
            for task in tasks:
                task.cancel()
            self.run_until_complete(asyncio.wait(tasks, timeout=0.01))


@contextmanager
def running(seed: int) -> Iterator[MachineLoop]:
    """Yield a loop for processes. Meanwhile, clocks and randomness of the whole interpreter are those of `current`."""
    loop, run = MachineLoop(), asyncio.Handle._run
    outside = Machine("", "", seed)

    def run_unless_paused(handle: asyncio.Handle) -> None:
        process = handle._context.get(_PROCESS)  # type: ignore[attr-defined]  # public only from Python 3.12 on
        if process is not None and process.pauses:
            process.held.append(handle)
        else:
            run(handle)

    def machine() -> Machine:
        process = _PROCESS.get(None)
        return outside if process is None else process.machine

    def urandom(size: int) -> bytes:
        return machine().random.randbytes(size)

    with ExitStack() as stack:
        stack.callback(loop.close)
        stack.enter_context(virtual_clocks(loop))
        steady_ns, wall_ns = time.monotonic_ns(), time.time_ns()

        def monotonic_ns() -> int:
            return steady_ns + loop.passed_ns + machine().steady_offset_ns

        def time_ns() -> int:
            return wall_ns + loop.passed_ns + machine().wall_offset_ns

        clocks = patch.multiple(
            time,
            monotonic_ns=monotonic_ns,
            monotonic=lambda: monotonic_ns() / 1e9,
            clock_gettime_ns=lambda _: monotonic_ns(),
            time_ns=time_ns,
            time=lambda: time_ns() / 1e9,
            thread_time_ns=int,
            thread_time=float,
        )
        stack.enter_context(clocks)
        stack.enter_context(patch.multiple(os, urandom=urandom, sched_yield=lambda: None))
        stack.enter_context(patch.object(random, "_urandom", urandom))
        stack.enter_context(patch.object(asyncio.Handle, "_run", run_unless_paused))
        stack.enter_context(hashed_by_serial([_Task]))
        yield loop


@contextmanager
def hashed_by_serial(classes: Iterable[type]) -> Iterator[None]:
    """Hash objects by the order of their first use, since their addresses would decide the order within a set."""
    serials = count()
    known: dict[
        int, tuple[int, object]
    ] = {}  # holding the object keeps its address from being reused

    def serial(instance: object) -> int:
        entry = known.get(id(instance))
        if entry is None:
            entry = known[id(instance)] = next(serials), instance
        return entry[0]

    with ExitStack() as stack:
        for each in classes:
            stack.enter_context(patch.object(each, "__hash__", serial))
        yield
