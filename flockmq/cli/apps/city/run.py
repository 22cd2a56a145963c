"""One run of the demo: start and link the devices, play the scenario, stop the sensors, and compare the worlds.

The run begins when all links are up at both ends for the first time. Figures are measured from then on, except the
ledger's, which include everything. The first model version is published as soon as its device is ready. After the
sensors have stopped, deliveries have SETTLE_S to arrive and the worlds to agree. Digests are compared at one hybrid
time. If the links do not come up within LINK_S, `run` raises `LinkTimeoutError`.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final, Protocol

from flockmq.cli.apps.city.measure.usage import ResourceUsage
from flockmq.cli.apps.city.plan import DEVICES, LINKS, WATCHED
from flockmq.cli.apps.city.table import EVENTS, TableData, watch_command
from flockmq.cli.apps.demo.process import run_until_one_ends
from flockmq.cli.apps.demo.scenario import FaultInjection, ScenarioAction
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.cli.apps.city.device_fleet import DeviceFleet
    from flockmq.cli.apps.city.measure.ledger import FaultRecord
    from flockmq.cli.apps.city.measure.recorder import Recorder
    from flockmq.cli.apps.city.measure.result import RunOutcome
    from flockmq.cli.apps.demo.device_messages import FaultRequested
    from flockmq.cli.apps.demo.scenario import ScenarioStep

LINK_S: Final = 120.0
"""Timeout for linking. Five Python processes need ten seconds on the slowest machine tested, and more under load."""
SETTLE_S: Final = 60.0
"""Timeout for convergence. A healed fleet needs a second (`python -m bench heal`), and more on a busy machine. The
value is an estimate, not measured."""
CUT_S: Final = 10.0
"""Duration of a partition requested by an operator: long enough to inspect the fleet meanwhile."""
UPDATE_INTERVAL_S: Final = 0.5
"""Interval for checking links and memory, and for updating the screen."""
CHECK_INTERVAL_S: Final = 0.02
"""Interval for checking whether all events have arrived. It adds to the measured time."""


class LinkTimeoutError(FlockmqError):
    """The devices did not connect to each other."""


class Screen(Protocol):
    """Shows a run."""

    wants_reports: bool
    """Whether `show` needs the devices' status."""

    def print_event(self, text: str) -> None:
        """Print an event."""

    def show(self, board: TableData, now_ns: int) -> None:
        """Update the table, twice a second."""


class DemoRun:
    """One run of the demo.

    Args:
        fleet: The devices, not started yet.
        recorder: Receives the devices' records.
        screen: Shows the run.
        steps: The scenario.
        seconds: Duration; None to run until cancelled.
        outcome: Filled with the results.
        port: Port of the device on which users subscribe.
        page: URL of that device's web page; empty in a headless run.
    """

    def __init__(
        self,
        fleet: DeviceFleet,
        recorder: Recorder,
        screen: Screen,
        *,
        steps: tuple[ScenarioStep, ...],
        seconds: float | None,
        outcome: RunOutcome,
        port: int,
        page: str = "",
    ) -> None:
        self._fleet = fleet
        self._recorder = recorder
        self._screen = screen
        self._steps = steps
        self._seconds = seconds
        self._outcome = outcome
        self._usage = ResourceUsage()
        self._board = TableData(port, recorder, page)
        self._fault = asyncio.Lock()
        """Held for the duration of a fault, so that faults of the scenario and of operators do not overlap."""

    async def run(self) -> None:
        """Run the demo. The caller stops the fleet afterwards."""
        if self._board.page:
            self._screen.print_event(f"open {self._board.page} in a few seconds to see the fleet")
        self._fleet.start()
        command = watch_command(self._board.port)
        self._screen.print_event(
            f"starting {len(DEVICES)} devices; watch their messages with: {command}"
        )
        pids = ", ".join(f"{name} {pid}" for name, pid in self._fleet.pids().items())
        self._screen.print_event(f"process ids, to try `kill -9`: {pids}")
        await run_until_one_ends(
            self._work(), self._fleet.watch(), self._update_loop(), self._perform_drills()
        )

    async def _perform(self, act: ScenarioAction) -> None:
        """Carry out a step of the scenario, after devices killed by the user are back."""
        if act in {ScenarioAction.KILL, ScenarioAction.CUT}:
            await self._fault.acquire()
        await self._until(lambda: self._fleet.all_back)
        self._usage.sample(self._fleet.pids())
        self._screen.print_event(f"{self._elapsed_s():5.1f} s  {EVENTS[act]}")
        await self._fleet.perform(act)
        if act in {ScenarioAction.START_AGAIN, ScenarioAction.HEAL}:
            self._fault.release()

    async def _perform_drills(self) -> None:
        """Carry out the fault-injection requests that operators make on the devices' web pages."""
        pending: set[FaultRequested] = set()
        async with asyncio.TaskGroup() as group:
            while True:
                request = await self._fleet.drills.get()
                if request not in pending:  # ignore a double click
                    pending.add(request)
                    group.create_task(self._perform_drill(request, pending))

    async def _perform_drill(self, request: FaultRequested, pending: set[FaultRequested]) -> None:
        what = f"{request.drill} {request.subject}".strip()
        self._screen.print_event(f"{self._elapsed_s():5.1f} s  an operator asks: {what}")
        try:
            match request.drill:
                case FaultInjection.KILL:
                    self._fleet.crash(request.subject)
                case FaultInjection.CUT:
                    async with self._fault:
                        await self._until(lambda: self._fleet.all_back)
                        try:
                            await self._fleet.perform(ScenarioAction.CUT)
                            await asyncio.sleep(CUT_S)
                        except FlockmqError as error:  # a device was killed meanwhile
                            self._screen.print_event(f"{what}: {error}")
                        await self._heal(what)
        except FlockmqError as error:
            self._screen.print_event(f"{what}: {error}")
        finally:
            pending.discard(request)

    async def _heal(self, what: str) -> None:
        """End the partition, retrying until any devices that were killed meanwhile are back."""
        while True:
            try:
                await self._until(lambda: self._fleet.all_back)
                await self._fleet.perform(ScenarioAction.HEAL)
            except FlockmqError as error:
                self._screen.print_event(f"{what}: {error}")
                await asyncio.sleep(UPDATE_INTERVAL_S)
            else:
                return

    async def _work(self) -> None:
        await self._until(lambda: WATCHED in self._recorder.ready)
        await self._fleet.publish_model(WATCHED, self._fleet.first_version)
        await self._until(lambda: len(self._recorder.ledger.links.up()) == len(LINKS))
        self._start_measuring()
        for step, following in zip(self._steps, (*self._steps[1:], None), strict=False):
            await self._wait_until(step.at_s)
            await self._perform(step.act)
            self._board.next_step = following
        if self._seconds is None:
            await asyncio.get_running_loop().create_future()  # until cancelled
        else:
            await self._wait_until(self._seconds)
            await self._settle()

    def _start_measuring(self) -> None:
        now_ns = time.monotonic_ns()
        self._recorder.ledger.on_all_linked(now_ns)
        self._recorder.start_recent()
        self._usage.start(self._fleet.pids())
        self._outcome.began_ns = self._board.began_ns = now_ns
        self._board.next_step = self._steps[0] if self._steps else None
        self._screen.print_event(
            f"{0:5.1f} s  all {len(DEVICES)} devices are connected, by {len(LINKS)} links"
        )

    async def _settle(self) -> None:
        outcome, ledger = self._outcome, self._recorder.ledger
        await self._fleet.stop_sensors()
        outcome.ended_ns = time.monotonic_ns()
        self._usage.sample(self._fleet.pids())
        outcome.rss_mb, outcome.cpu_percent = self._usage.rss_mb, self._usage.cpu_percent()
        self._screen.print_event(f"{self._elapsed_s():5.1f} s  the sensors have stopped")
        with contextlib.suppress(TimeoutError):
            async with time_limit(SETTLE_S):
                await self._wait_for_agreement()
        if not outcome.converged(DEVICES):
            outcome.digests = await self._fleet.digests()
        outcome.compared_ns = time.monotonic_ns()
        self._print_healed(ledger.finish(outcome.compared_ns))

    async def _wait_for_agreement(self) -> None:
        """Wait until all events have arrived, all faults are healed, and all devices agree on version and world."""
        while True:
            active = self._recorder.active
            alike = set(active) == set(DEVICES) and len({a.version for a in active.values()}) == 1
            ledger = self._recorder.ledger
            if alike and not ledger.missing() and ledger.is_healed(time.monotonic_ns()):
                self._outcome.digests = await self._fleet.digests()
                if self._outcome.converged(DEVICES):
                    return
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _update_loop(self) -> None:
        """Update figures and screen regularly."""
        while True:
            ledger = self._recorder.ledger
            self._print_healed(ledger.evaluate(time.monotonic_ns()))
            self._usage.sample(self._fleet.pids())
            if self._screen.wants_reports:
                self._board.reports = await self._fleet.reports()
                self._board.pids = self._fleet.pids()
                self._board.fault, self._board.killed = self._fleet.fault, self._fleet.killed
                self._screen.show(self._board, time.monotonic_ns())
            await asyncio.sleep(UPDATE_INTERVAL_S)

    def _print_healed(self, faults: list[FaultRecord]) -> None:
        for fault in faults:
            healed_ms = self._recorder.ledger.healed_ms(fault)
            self._screen.print_event(
                f"{self._elapsed_s():5.1f} s  {fault.name}: healed in {healed_ms:.0f} ms"
            )

    async def _until(self, condition: Callable[[], bool]) -> None:
        try:
            async with time_limit(LINK_S):
                while not condition():  # noqa: ASYNC110 - some conditions depend on timers only
                    await asyncio.sleep(CHECK_INTERVAL_S)
        except TimeoutError:
            up = self._recorder.ledger.links.up()
            missing = [f"{a} - {b}" for a, b in LINKS if tuple(sorted((a, b))) not in up]
            what = f"no link {', '.join(missing)}" if missing else "some devices did not restart"
            raise LinkTimeoutError(
                f"{what} within {LINK_S:g} s; the machine may be too busy"
            ) from None

    async def _wait_until(self, at_s: float) -> None:
        await asyncio.sleep(max(0.0, at_s - self._elapsed_s()))

    def _elapsed_s(self) -> float:
        """Return the seconds since all devices were linked; 0 before."""
        began_ns = self._outcome.began_ns
        return (time.monotonic_ns() - began_ns) / 1e9 if began_ns else 0.0
