"""Runs a swarm's folder on this machine, for `flockmq swarm run` and for the demo."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.cli.apps.demo.ports import HOST
from flockmq.cli.apps.demo.process import run_until_one_ends, write_line
from flockmq.cli.apps.swarm.agents import Agents
from flockmq.cli.apps.swarm.fleet import SwarmFleet
from flockmq.cli.apps.swarm.layout import AMQTT_PORT, choose_ports

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from pathlib import Path

    from flockmq.cli.apps.swarm.agents import AgentExit
    from flockmq.cli.apps.swarm.folder import SwarmFolder


class Launcher:
    """The devices and agents of a swarm.

    Args:
        folder: The swarm's files.
        rovers: The rovers' names.
        directory: An empty folder for identities, state and logs.
        port: The port of the first rover's amqtt; None for the usual one, or else the first free one.
        revive: Whether the user may kill a device, which then restarts.
        show: Receives a rover's name and each line of its agent's output.
        on_exit: Is called when an agent has ended. An exception from it ends `run`.

    Raises:
        ConfigError: A file of the folder is broken.
        PortUnavailableError: A port is in use.
    """

    def __init__(
        self,
        folder: SwarmFolder,
        rovers: Sequence[str],
        directory: Path,
        port: int | None,
        *,
        revive: bool,
        show: Callable[[str, str], None],
        on_exit: Callable[[AgentExit], None],
    ) -> None:
        self.ports = choose_ports(rovers, port)
        self.fleet = SwarmFleet(directory, folder, self.ports, revive=revive)
        self.agents = Agents(folder.agent(), directory, self.ports, show, on_exit)
        if port is None and self.ports[rovers[0]].amqtt != AMQTT_PORT:
            write_line(
                "Another program is using one of the default ports. "
                "In the manual's commands, use the ports shown below instead."
            )

    def page(self, rover: str) -> str:
        """Return the address of a rover's web page."""
        return f"http://{HOST}:{self.ports[rover].page}"

    async def run(self, *jobs: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start the devices, and then the agents and the jobs. Stop all processes once a job ends.

        A further call continues with the devices' stored state.
        """

        async def run_agents_and_jobs() -> None:
            # Nothing else takes CPU time from the devices until the page is up.
            await self.fleet.wait_until_ready()
            await run_until_one_ends(*(job() for job in (*jobs, self.agents.run)))

        self.fleet.forget_processes()
        try:
            await run_until_one_ends(run_agents_and_jobs(), self.fleet.run())
        finally:
            await self.fleet.processes.stop()
