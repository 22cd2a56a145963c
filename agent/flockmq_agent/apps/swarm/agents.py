"""The rovers' agents: a process of `agent.py` for each. An agent that is killed starts again after AWAY_S."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
from typing import TYPE_CHECKING, Final

from flockmq_agent.apps.demo.process import run_until_one_ends
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from pathlib import Path

    from flockmq_agent.apps.swarm.layout import Ports

AWAY_S: Final = 8.0
"""How long a killed agent stays away at least. Its device misses it after five seconds."""


class AgentExitedError(FlockmqError):
    """An agent has ended by itself."""


class Agents:
    """The processes of all agents.

    Args:
        script: The agent's program. Its arguments are a rover's name, and the port of that rover's amqtt.
        directory: The folder for the agents' logs.
        ports: The ports of each rover.
    """

    def __init__(self, script: Path, directory: Path, ports: Mapping[str, Ports]) -> None:
        self._script = script
        self._directory = directory
        self._ports = ports
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self._may_start = {rover: asyncio.Lock() for rover in ports}

    async def run(self) -> None:
        """Run the agents until cancelled, and then kill them.

        Raises:
            AgentExitedError: An agent has ended by itself.
        """
        await run_until_one_ends(*map(self._keep_running, self._ports))

    @contextlib.asynccontextmanager
    async def killed(self, rover: str) -> AsyncIterator[None]:
        """Kill an agent with SIGKILL, and keep it from starting again within the block."""
        async with self._may_start[rover]:
            self._kill(rover)
            yield

    async def _keep_running(self, rover: str) -> None:
        log = self._directory / f"{rover}-agent.log"
        while True:
            async with self._may_start[rover]:
                process = self._processes[rover] = await self._start(rover, log)
            try:
                status = await process.wait()
            finally:
                self._kill(rover)
                await process.wait()
            if status >= 0:
                *_, last = [
                    "its log is empty",
                    *log.read_text(errors="replace").strip().splitlines(),
                ]
                raise AgentExitedError(f"{self._script} has ended for {rover}: {last}")
            await asyncio.sleep(AWAY_S)

    async def _start(self, rover: str, log: Path) -> asyncio.subprocess.Process:
        command = [sys.executable, "-P", "-m", "flockmq_agent.apps.swarm.tied", str(self._script)]
        command += [rover, str(self._ports[rover].amqtt)]
        with log.open("wb") as output:
            return await asyncio.create_subprocess_exec(
                *command,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def _kill(self, rover: str) -> None:
        with contextlib.suppress(ProcessLookupError):
            self._processes[rover].kill()
