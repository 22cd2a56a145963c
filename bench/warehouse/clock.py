"""Virtual time on which a run repeats exactly, and which tells the measured device's work from all other.

The other devices take no time, however slow this machine is. The measured device takes none either, unless it is
`timed`. Then the clock advances by the CPU time of each of its callbacks, as if it had a core of its own.
"""

# ruff: noqa: SLF001 - the event loop has no public way to watch its callbacks or to hold its clock

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import random
import selectors
import time
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, Final, TypeVar
from unittest.mock import patch

from bench.common.processes import BenchFailed
from flockmq.testing.virtual_time import VirtualLoop, virtual_clocks
from flockmq_agent.core.reports.process_usage import CpuMeter, LoopMeter
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.worker import process as worker
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_agent.fleet.status import part as status
from flockmq_agent.fleet.telemetry import part as telemetry

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

T = TypeVar("T")
IS_MEASURED: Final = ContextVar("is_measured", default=False)
"""True in the tasks and callbacks of the measured device."""
HOLD_S_MAX: Final = 120
"""Real time for a worker's answer, since the device's own timeouts stand still meanwhile. A start takes seconds."""
_thread_time_ns: Final = time.thread_time_ns


class HallLoop(VirtualLoop):
    """The event loop of a hall.

    Attributes:
        meter: Entered around each callback of the measured device.
        cpu_ns: The CPU time of these callbacks, if the loop is `timed`.
        callbacks: Their number.
    """

    def __init__(self, *, timed: bool) -> None:
        super().__init__()
        self._timed = timed
        self.meter: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        self.cpu_ns = self.callbacks = self._holds = 0

    def run_in_executor(  # type: ignore[override]  # typeshed's needs a TypeVarTuple
        self, _executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a function at once, so that no thread's speed decides anything."""
        future: asyncio.Future[T] = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)
        return future

    def as_measured(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as part of the measured device, together with all that it starts."""
        context = copy_context()
        context.run(IS_MEASURED.set, True)  # noqa: FBT003 - `set` takes no keyword
        return self.create_task(coroutine, context=context)

    def _in_no_time(self, owner: type, name: str) -> contextlib.AbstractContextManager[object]:
        """Hold the clock during each call of a method that waits for another process."""
        method = getattr(owner, name)

        async def held(*arguments: Any, **options: Any) -> Any:
            self._holds += 1
            try:
                return await method(*arguments, **options)
            finally:
                self._holds -= 1

        return patch.object(owner, name, held)

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Replace the clocks and the randomness of the whole process."""
        chance, seed = random.Random(1), random.Random.seed
        run, select = asyncio.Handle._run, self._virtual.select

        def run_callback(handle: Any) -> None:
            if not handle._context.get(IS_MEASURED):
                return run(handle)
            self.callbacks += 1
            began_ns = _thread_time_ns()
            with self.meter:
                run(handle)
            if self._timed:
                spent_ns = _thread_time_ns() - began_ns
                self.cpu_ns += spent_ns
                self._virtual.passed_ns += spent_ns
            return None

        def select_or_wait(timeout: float | None = None) -> Any:
            if not (self._holds and timeout):
                return select(timeout)
            if ready := selectors.DefaultSelector.select(self._virtual, HOLD_S_MAX):
                return ready
            raise BenchFailed("the model's worker does not answer")

        def thread_time_ns() -> int:
            return _thread_time_ns() if self._timed and IS_MEASURED.get() else 0

        with (
            virtual_clocks(self),
            patch.object(asyncio.Handle, "_run", run_callback),
            self._in_no_time(InferenceClient, "_start_worker"),
            self._in_no_time(InferenceClient, "stop"),
            self._in_no_time(SharedForkServer, "release"),
            self._in_no_time(worker.WorkerProcess, "request"),
            # Every inference is quick on virtual time.
            patch.multiple(worker, QUICK_NS=math.inf, BLOCK_MS=60_000),
            patch.object(self._virtual, "select", select_or_wait),
            patch.multiple(
                time, thread_time_ns=thread_time_ns, thread_time=lambda: thread_time_ns() / 1e9
            ),
            patch.object(os, "sched_yield", lambda: None),
            # What the machine says about this process is not about one device.
            patch.object(LoopMeter, "_counters_ns", lambda _: (0, 0)),
            patch.object(CpuMeter, "percent", lambda _: 20.0),
            patch.multiple(telemetry, rss_mb=lambda: 80.0, temperature_c=lambda: 55.0),
            patch.object(status, "free_fraction", lambda _: 0.5),
            patch.object(random, "_urandom", chance.randbytes),
            patch.object(
                random.Random,
                "seed",
                lambda it, by=None: seed(it, chance.random() if by is None else by),
            ),
        ):
            yield
