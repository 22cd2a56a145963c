"""Times a team of real processes in a lab. This process simulates the field.

The work is that of `deploy/team` in 0.16.0, from the repository's history: five rovers collect named samples.
So the figures of releases can be compared, whatever becomes of the guide's team.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.archives import unpack
from bench.common.checkouts import SOURCE
from bench.common.figures import median, percentile
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.common.procfs import cpu_s
from bench.common.waiting import until
from bench.rovers.agents import AMQTT_PORT, zenoh_settings
from bench.rovers.device import prepare_device
from bench.rovers.lab import Lab
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from bench.team.folder import load
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.cli.apps.swarm.shared_simulator import PORT_VARIABLE
from sim.devices.releases import COMMITS

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["measure"]

RELEASE: Final = "0.16.0"
"""The last release whose team collects named samples."""
ROVERS: Final = 5
START_S: Final = 60.0
SIMULATOR_PORT: Final = 7000
"""The port on each machine's own loopback, so that the hardware's requests cross no radio."""


class _TimedField:
    """The field, with the times from each rover's reading of its pose to its next command."""

    def __init__(self, simulator: Any) -> None:
        self.field = simulator.Field(1, time.monotonic(), say=lambda _: None)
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


def _released_folder(parent: Path, system: str) -> Path:
    """Return the team's folder of `RELEASE`: with that release's `rover_control`, or else with today's agent."""
    command = ["git", "archive", COMMITS[RELEASE], "deploy/team", "agent/rover_control.py"]
    archive = subprocess.run(command, cwd=SOURCE, capture_output=True, check=False)
    if archive.returncode:
        raise BenchFailed(f"the team of {RELEASE} needs the history of the repository")
    unpack(archive.stdout, parent)
    folder = parent / "deploy" / "team"
    if system == "released":
        (parent / "agent" / "rover_control.py").rename(folder / "rover_control.py")
    else:
        shutil.copy(SOURCE / "bench" / "team" / "named_agent.py", folder / "agent.py")
    return folder


async def _start_flockmq(processes: Processes, lab: Lab, folder: Path) -> set[int]:
    """Start today's devices with the agent of a folder, and return the agents' process ids."""
    agents = set()
    tables = "".join((folder / "rover.toml").read_text().partition("[floor]")[1:])
    for rover in range(ROVERS):
        name = name_of(rover)
        with lab.inside(rover):
            await processes.start_program(
                name, prepare_device(processes, rover, tables), AMQTT_PORT
            )
            agent = [sys.executable, "-Bum", "agent", name, str(AMQTT_PORT)]
            command = ["env", "-C", str(folder), "-u", "PYTHONSAFEPATH", *agent]
            agents.add(await processes.start_program(name, command, AMQTT_PORT))
    desk = str(identity_of(processes.path, DESK))
    with lab.inside(0):
        await run_flockmq(
            "swarm", "publish", str(folder), "1", "--identity", desk, "--wait-for", str(ROVERS)
        )
    return agents


async def _start_zenoh(processes: Processes, lab: Lab, folder: Path) -> None:
    for rover in range(ROVERS):
        name = name_of(rover)
        settings = zenoh_settings(rover, str(identity_of(processes.path, name)))
        arguments = name, str(folder), json.dumps(settings)
        command = [sys.executable, "-m", "bench.team.zenoh_rover", *arguments]
        with lab.inside(rover):
            await processes.start_program(name, command, SIMULATOR_PORT)


async def measure(system: str, warm_s: float, seconds: float) -> dict[str, float]:
    """Return the figures of a system. Afterwards this thread is no longer on the host's network."""
    os.environ[PORT_VARIABLE] = str(SIMULATOR_PORT)
    lab = Lab(ROVERS)
    async with Processes() as processes:
        folder = _released_folder(processes.directory("released"), system)
        simulator = load("shared_simulator", folder)
        timed = _TimedField(simulator)
        for rover in range(ROVERS):
            with lab.inside(rover):
                await simulator.listen(timed.answer, SIMULATOR_PORT)
        make_fleet(processes.path, SITE, map(name_of, range(ROVERS)))
        agents: set[int] = set()
        if system == "zenoh":
            await _start_zenoh(processes, lab, folder)
        else:
            agents = await _start_flockmq(processes, lab, folder)
        if not await until(lambda: len(timed.driving) == ROVERS, within_s=START_S):
            raise BenchFailed(f"not all rovers on {system} have begun to drive")
        await asyncio.sleep(warm_s)
        timed.times_ms.clear()
        began_cpu_s, collected = processes.cpu_s(), len(timed.field.collectors)
        agents_began_cpu_s = cpu_s(agents) or 0.0
        await asyncio.sleep(seconds)
        agents_cpu_s = (cpu_s(agents) or 0.0) - agents_began_cpu_s
        if not timed.times_ms:
            raise BenchFailed("the rovers have stopped")
        return {
            "to_motors_p50_ms": median(timed.times_ms),
            "to_motors_p95_ms": percentile(timed.times_ms, 95),
            "cpu_percent": 100 * (processes.cpu_s() - began_cpu_s) / seconds / ROVERS,
            "samples_per_min": 60 * (len(timed.field.collectors) - collected) / seconds,
        } | ({"agent_cpu_percent": 100 * agents_cpu_s / seconds / ROVERS} if agents else {})
