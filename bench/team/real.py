"""Runs the team as real processes in a lab, and times them. This process simulates the field."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from typing import Any, Final

from bench.common.figures import median, percentile
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.common.waiting import until
from bench.rovers.agents import AMQTT_PORT, zenoh_settings
from bench.rovers.device import prepare_device
from bench.rovers.lab import Lab
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from bench.team.folder import FOLDER, ROVERS, load
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.cli.apps.swarm.shared_simulator import PORT_VARIABLE

__all__ = ["measure"]

START_S: Final = 60.0
SIMULATOR_PORT: Final = 7000
"""The port on each machine's own loopback, so that the hardware's requests cross no radio."""


class _TimedField:
    """The field, with the times from each rover's reading of its pose to its next command."""

    def __init__(self) -> None:
        self.field = load("shared_simulator").Field(1, time.monotonic(), say=lambda _: None)
        self.times_ms: list[float] = []
        self.driving: set[str] = set()
        self._read_s: dict[str, float] = {}

    def answer(self, now_s: float, rover: str, request: str, *arguments: float) -> Any:
        """Answer a request of a rover's hardware. If a pose gives no command, the wait for the next one counts."""
        if request == "pose":
            self._read_s.setdefault(rover, now_s)
        elif request == "drive" and any(arguments) and rover in self._read_s:
            self.times_ms.append(1e3 * (now_s - self._read_s.pop(rover)))
            self.driving.add(rover)
        return self.field.answer(now_s, rover, request, *arguments)


async def _start_flockmq(processes: Processes, lab: Lab) -> None:
    tables = "".join((FOLDER / "rover.toml").read_text().partition("[floor]")[1:])
    for rover in range(ROVERS):
        name = name_of(rover)
        with lab.inside(rover):
            await processes.start_program(
                name, prepare_device(processes, rover, tables), AMQTT_PORT
            )
            agent = [sys.executable, "-Bum", "agent", name, str(AMQTT_PORT)]
            await processes.start_program(
                name, ["env", "-C", str(FOLDER), "-u", "PYTHONSAFEPATH", *agent], AMQTT_PORT
            )
    desk = str(identity_of(processes.path, DESK))
    with lab.inside(0):
        await run_flockmq(
            "swarm", "publish", str(FOLDER), "1", "--identity", desk, "--wait-for", str(ROVERS)
        )


async def _start_zenoh(processes: Processes, lab: Lab) -> None:
    for rover in range(ROVERS):
        name = name_of(rover)
        settings = zenoh_settings(rover, str(identity_of(processes.path, name)))
        command = [sys.executable, "-m", "bench.team.zenoh_rover", name, json.dumps(settings)]
        with lab.inside(rover):
            await processes.start_program(name, command, SIMULATOR_PORT)


async def measure(system: str, warm_s: float, seconds: float) -> dict[str, float]:
    """Return the figures of a system. Afterwards this thread is no longer on the host's network."""
    os.environ[PORT_VARIABLE] = str(SIMULATOR_PORT)
    lab, timed, listen = Lab(ROVERS), _TimedField(), load("shared_simulator").listen
    for rover in range(ROVERS):
        with lab.inside(rover):
            await listen(timed.answer, SIMULATOR_PORT)
    async with Processes() as processes:
        make_fleet(processes.path, SITE, map(name_of, range(ROVERS)))
        await (_start_flockmq if system == "flockmq" else _start_zenoh)(processes, lab)
        if not await until(lambda: len(timed.driving) == ROVERS, within_s=START_S):
            raise BenchFailed(f"not all rovers on {system} have begun to drive")
        await asyncio.sleep(warm_s)
        timed.times_ms.clear()
        began_cpu_s, collected = processes.cpu_s(), len(timed.field.collectors)
        await asyncio.sleep(seconds)
        if not timed.times_ms:
            raise BenchFailed("the rovers have stopped")
        return {
            "to_motors_p50_ms": median(timed.times_ms),
            "to_motors_p95_ms": percentile(timed.times_ms, 95),
            "cpu_percent": 100 * (processes.cpu_s() - began_cpu_s) / seconds / ROVERS,
            "samples_per_min": 60 * (len(timed.field.collectors) - collected) / seconds,
        }
