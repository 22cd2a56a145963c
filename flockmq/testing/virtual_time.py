"""Virtual time: when all tasks wait, the clock jumps to the next timer, so a minute passes in a moment.

Sockets within the process work, since the loop reads them before each jump. What flockmq itself would do in a thread
runs in the loop and takes no time, so that runs are repeatable (`repeatable.py`). A program's own `asyncio.to_thread`
gets a real thread, since it may wait for the loop. Until it returns, time passes no faster than real time. Other
processes and threads are not waited for.
"""

from __future__ import annotations

import asyncio
import math
import selectors
import time
from contextlib import ExitStack, contextmanager
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar
from unittest.mock import patch

from flockmq.testing.repeatable import Seed
from flockmq_broker.api.node import WriteThread, background_sync, read_delay
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator, Sequence

__all__ = ["VirtualLoop", "clocks_of", "run", "virtual_clocks"]

T = TypeVar("T")

_BOOTED_NS: Final = 1_000 * 10**9
"""The monotonic clock at the start. It is not 0, which code may use to mean "never"."""
_WALL_NS: Final = 1_800_000_000 * 10**9
"""The wall clock at the start, in January 2027: the same in each run."""
_MONOTONIC_CLOCKS: Final = time.CLOCK_MONOTONIC, getattr(time, "CLOCK_BOOTTIME", None)
_real_ns: Final = time.clock_gettime_ns
_OWN_PACKAGES: Final = ("flockmq.features.", "flockmq.models.", "flockmq_agent.", "flockmq_broker.")


class _Selector(selectors.DefaultSelector):
    """A selector that advances virtual time instead of blocking."""

    passed_ns = 0
    threads = 0
    """The number of executor jobs that are currently running."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return the ready sockets. If there are none, advance the clock to the next timer."""
        ready = super().select(timeout if self.threads or timeout is None else 0)
        if not ready and timeout:
            self.passed_ns += max(1, round(timeout * 1e9))
        return ready


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose own clock is virtual, and begins at 0.

    Attributes:
        seed: That of the run.
        patches: What a fleet adds to this is undone when the loop closes.
    """

    def __init__(self, seed: int = 1) -> None:
        self.seed, self.patches = seed, ExitStack()
        self._virtual = _Selector()
        super().__init__(self._virtual)
        self._ties: dict[float, float] = {}
        """Tie-breaking: maps each time requested since `_ties_ns` to the adjusted time of the last timer that requested
        it."""
        self._ties_ns = 0

    def close(self) -> None:
        """Close the loop, and undo its patches."""
        with self.patches:
            super().close()

    @property
    def passed_ns(self) -> int:
        """The virtual time in nanoseconds."""
        return self._virtual.passed_ns

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._virtual.passed_ns / 1e9

    def call_at(  # type: ignore[override]  # typeshed's needs a TypeVarTuple
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        """Set a timer. Timers for the same time fire in the order in which they were set, as on real time."""
        if self._ties_ns != self.passed_ns:
            self._ties, self._ties_ns = {}, self.passed_ns
        last = self._ties.get(when)
        self._ties[when] = when if last is None else math.nextafter(last, math.inf)
        return super().call_at(self._ties[when], callback, *args, context=context)

    def run_in_executor(  # type: ignore[override]  # typeshed's needs a TypeVarTuple
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run flockmq's own function in the loop. Any other gets a thread, which slows time to real time."""
        if _is_own_job(func):
            done: asyncio.Future[T] = self.create_future()
            self.call_soon(_run_job, done, func, args)
            return done
        future = super().run_in_executor(executor, func, *args)
        self._virtual.threads += 1
        future.add_done_callback(self._on_thread_end)
        return future

    async def shutdown_default_executor(self, *timeout: float | None) -> None:
        """Wait for the executor's threads on real time, or the time-out of newer Pythons would pass at once."""
        self._virtual.threads += 1
        try:
            await super().shutdown_default_executor(*timeout)
        finally:
            self._virtual.threads -= 1

    def _on_thread_end(self, _: object) -> None:
        self._virtual.threads -= 1


def _is_own_job(job: Callable[..., object]) -> bool:
    """Return whether a function is a device's work for a thread. A command is not: it waits for a device."""
    while isinstance(job, partial):
        is_to_thread = isinstance(getattr(job.func, "__self__", None), Context)
        job = job.args[0] if is_to_thread else job.func
    module = getattr(job, "__module__", None) or ""
    return module.startswith(_OWN_PACKAGES)


def _run_job(done: asyncio.Future[T], job: Callable[..., T], arguments: tuple[Any, ...]) -> None:
    if not done.cancelled():
        try:
            done.set_result(job(*arguments))
        except Exception as error:  # noqa: BLE001 - the caller gets it, as from a thread
            done.set_exception(error)


def run(main: Coroutine[Any, Any, T], *, timeout: float = 3_600, seed: int | None = None) -> T:
    """Run a coroutine as `asyncio.run` does, but on virtual time: when all tasks wait, the clock jumps ahead.

    `time.time` and `time.monotonic` follow virtual time in the whole process. The models and agents of a
    `LocalFleet` or `LocalSwarm` run in this process too. Other processes and `flockmq.connect` need real time.

    With the same seed, a test gets the same messages at the same times. A failure prints its seed. The seed also
    decides `os.urandom`, `secrets` and `uuid4` in this thread, so keep no key that a test has made. If your code
    draws from them and you have chosen no seed, the run warns.

    Args:
        main: The coroutine.
        timeout: Virtual seconds after which the coroutine is cancelled, since a test that waits in vain would never
            finish.
        seed: Decides all random choices. The default is the environment variable `FLOCKMQ_SEED`, or else 1.

    Raises:
        TimeoutError: The coroutine has not finished by then.
    """
    if not asyncio.iscoroutine(main):
        raise TypeError(f"{main!r} is not a coroutine; call the function: `run(main())`")
    seeded = Seed(seed)
    loop = VirtualLoop(seeded.number)
    with (
        virtual_clocks(loop),
        seeded.applied(),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        try:
            return runner.run(_within(main, timeout))
        finally:
            seeded.warn_of_repetition()


async def _within(main: Coroutine[Any, Any, T], timeout_s: float) -> T:
    try:
        async with time_limit(timeout_s) as limit:
            return await main
    except TimeoutError as error:
        if limit.expired():
            text = f"the test is still waiting after {timeout_s} s of virtual time; see above for where"
            raise TimeoutError(text) from error
        raise


def _write_at_once(_: WriteThread, write: Callable[[], None]) -> bool:
    """Write without a thread, so that the speed of the real disk decides nothing."""
    write()
    return True


def _refuse_kernel_sync(_: object) -> NoReturn:
    raise OSError


def clocks_of(loops: Sequence[VirtualLoop]) -> dict[str, Any]:
    """Return clocks for the module `time`. They follow the last of some loops, and real time while there is none."""

    def monotonic_ns() -> int:
        return _BOOTED_NS + loops[-1].passed_ns if loops else _real_ns(time.CLOCK_MONOTONIC)

    def time_ns() -> int:
        return _WALL_NS + loops[-1].passed_ns if loops else _real_ns(time.CLOCK_REALTIME)

    return {
        "monotonic_ns": monotonic_ns,
        "monotonic": lambda: monotonic_ns() / 1e9,
        "time_ns": time_ns,
        "time": lambda: time_ns() / 1e9,
        "clock_gettime_ns": lambda clock: (
            monotonic_ns() if loops and clock in _MONOTONIC_CLOCKS else _real_ns(clock)
        ),
    }


_active_loops: Final[list[VirtualLoop]] = []
_CLOCKS: Final = clocks_of(_active_loops)
"""The clocks that all runs share, since `from time import monotonic` keeps a clock beyond the run that imported it."""


@contextmanager
def virtual_clocks(loop: VirtualLoop) -> Iterator[None]:
    """Patch the clocks of the `time` module to follow a loop's virtual time."""
    _active_loops.append(loop)
    try:
        # Without kernel sync, disks are synced in threads, which the loop waits for.
        with (
            patch.object(background_sync, "KernelSync", _refuse_kernel_sync),
            patch.object(WriteThread, "run", _write_at_once),
            # The kernel counts real time.
            patch.object(read_delay, "_newest_data_age_ns", lambda _: 0),
            patch.multiple(time, **_CLOCKS),
        ):
            yield
    finally:
        _active_loops.pop()
