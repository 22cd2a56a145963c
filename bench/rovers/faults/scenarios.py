"""Runs a swarm through one fault in a lab. All rovers keep reporting, during the fault and for one window after it.

| fault | what happens |
|---|---|
| `death` | The machine that matters most dies for good: the central broker, or else the first rover, among equals. |
| `split` | The last two of five rovers lose the other three, and with them a central broker. |
| `return` | The first rover is out of reach. Halfway through, its processes are killed and started again. |

No machine can announce its fault, since its packets are dropped first. A killed machine keeps its files, synced or not.
"""

from __future__ import annotations

import asyncio
import random
import time
from typing import TYPE_CHECKING, Final

from bench.common.processes import BenchFailed, Processes
from bench.rovers.agents import AMQTT_PORT
from bench.rovers.faults.judge import LATE_S, Fault, Log, judge
from bench.rovers.faults.systems import prepare_machines
from bench.rovers.lab import Lab
from bench.rovers.workload import name_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from bench.common.processes import RoleProcess
    from bench.rovers.row import Row

__all__ = ["measure"]

FAULT_WINDOWS: Final = (5.5, 6.5)
"""A fault's length is drawn from this range, so that it does not always end at the same point of a retry."""
PATIENCE_S: Final = 60.0
"""How long a swarm may take to form, and how long after a fault a report counts as lost."""
POLL_S: Final = 1.0
LAST_REPORT_S: Final = 0.5
"""The time that a rover gets to store its last report before it is killed."""


class _Swarm:
    """The machines of one row."""

    def __init__(self, row: Row, processes: Processes) -> None:
        self._row, self._processes = row, processes
        self._machines = prepare_machines(row, processes)
        self._lab = Lab(len(self._machines))
        self._brokers: dict[int, int] = {}
        self._agents: dict[int, RoleProcess] = {}
        self._killed: list[Log] = []

    async def start(self) -> None:
        """Boot all machines, and return when each rover has got a report of every other."""
        for machine in range(len(self._machines)):
            await self._boot(machine)
        await self._ask_all("report", life=0)
        ends_s = time.monotonic() + PATIENCE_S
        while not _have_all_met(await self._logs()):
            if time.monotonic() > ends_s:
                raise BenchFailed("the rovers do not hear each other even without a fault")
            await asyncio.sleep(POLL_S)

    async def go_through_fault(self, seconds: float) -> Fault:
        """Return the row's fault once it has ended. A restart that takes too long makes it longer."""
        name, size = self._row.variant, self._row.size
        central = range(size, len(self._machines))
        separated = frozenset(
            {"death": central or [0], "split": range(size - size // 2, size), "return": [0]}[name]
        )
        with self._lab.separating(separated):
            began_s = time.monotonic()
            if name == "death":
                await self._kill(*separated)
            elif name == "return":
                await asyncio.sleep(seconds / 2)
                await self._kill(0)
                await self._boot(0)
                await self._agents[0].ask("report", life=1)
            await asyncio.sleep(began_s + seconds - time.monotonic())
            return Fault(began_s, time.monotonic(), separated)

    async def settle(self, fault: Fault) -> Mapping[str, float | None]:
        """End the reports, and return the figures once no report is missing, or the time for that is over."""
        await self._ask_all("stop")
        await asyncio.sleep(LATE_S)
        while True:
            figures = judge(await self._logs(), self._killed, fault)
            is_complete = not figures["lost"] and not figures["forgotten"]
            if is_complete or time.monotonic() > fault.ended_s + PATIENCE_S:
                return figures
            await asyncio.sleep(POLL_S)

    async def _boot(self, number: int) -> None:
        broker, agent, settings = self._machines[number]
        name, processes = name_of(number), self._processes
        with self._lab.inside(number):
            if broker:
                self._brokers[number] = await processes.start_program(name, broker, AMQTT_PORT)
            if agent:
                self._agents[number] = await processes.start_role(
                    f"agent-{number}",
                    f"bench.rovers.faults.agents:{agent}",
                    rover=number,
                    **settings,
                )

    async def _kill(self, number: int) -> None:
        if agent := self._agents.pop(number, None):
            await agent.ask("stop")
            await asyncio.sleep(LAST_REPORT_S)
            self._killed.append(Log(*await agent.ask("log")))
            await self._processes.kill(agent.pid)
        if broker := self._brokers.pop(number, None):
            await self._processes.kill(broker)

    async def _ask_all(self, verb: str, **arguments: int) -> None:
        await asyncio.gather(*(each.ask(verb, **arguments) for each in self._agents.values()))

    async def _logs(self) -> list[Log]:
        return [Log(*await each.ask("log")) for each in self._agents.values()]


def _have_all_met(logs: list[Log]) -> bool:
    return all(
        one is other or one.sent_s.keys() & other.arrived_s.keys() for one in logs for other in logs
    )


async def measure(row: Row, warm_s: float, seconds: float) -> Mapping[str, float | None]:
    """Return the figures of a row. Afterwards this thread is no longer on the host's network."""
    async with Processes() as processes:
        swarm = _Swarm(row, processes)
        await swarm.start()
        await asyncio.sleep(warm_s)
        fault = await swarm.go_through_fault(seconds * random.uniform(*FAULT_WINDOWS))
        await asyncio.sleep(seconds)
        return await swarm.settle(fault)
