"""Implements `flockmq demo swarm`.

After the story, a live demo runs on while somebody watches (`cli/apps/demo/audience.py`). The exit status is 0 only if
every step has happened. Ctrl-C ends a live demo with 0; other signals end it as they end the city
(`cli/apps/city/command.py`).
"""

from __future__ import annotations

import asyncio
import signal
from dataclasses import dataclass
from typing import TYPE_CHECKING

import orjson

from flockmq.cli.apps.demo.audience import Audience
from flockmq.cli.apps.demo.captions import Captions
from flockmq.cli.apps.demo.process import (
    SignalHandler,
    exit_status,
    run_until_one_ends,
    write_line,
)
from flockmq.cli.apps.swarm.agents import AgentExit, AgentExitedError
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.launcher import Launcher
from flockmq.cli.apps.swarm.layout import MODEL, ROVERS
from flockmq.cli.apps.swarm.pretending import pretending
from flockmq.cli.apps.swarm.story import StepFailedError, Story
from flockmq.cli.apps.swarm.template import find_template
from flockmq.cli.apps.swarm.watcher import Watcher
from flockmq_agent.core.config.paths import temporary_folder

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class SwarmOptions:
    """The options of `flockmq demo swarm`."""

    headless: bool = False
    seconds: float | None = None
    """A pause between the opening and the first fault."""
    json_output: bool = False
    calm: bool = False
    """Whether to leave out all chapters but the opening."""
    port: int | None = None
    """The port of the first rover's amqtt; None for the usual one, or else the first free one."""


def demo(options: SwarmOptions) -> int:
    """Run the swarm, and return the exit status."""
    return exit_status(lambda: asyncio.run(_run(options)))


async def _run(options: SwarmOptions) -> int:
    stopped_by = SignalHandler()
    with pretending, temporary_folder("flockmq-demo-") as directory:
        swarm = _Swarm(options, directory)
        try:
            await swarm.run()
        except StepFailedError as error:
            write_line(str(error))
        except asyncio.CancelledError:
            if stopped_by.signal is None:
                raise
            if options.headless or stopped_by.signal != signal.SIGINT:
                return 128 + stopped_by.signal
    if options.json_output:
        steps = [step._asdict() for step in swarm.story.steps]
        write_line(orjson.dumps({"passed": swarm.has_passed, "steps": steps}).decode())
    return 0 if swarm.has_passed or stopped_by.signal is not None else 1


class _Swarm:
    """The devices, agents and story of one `flockmq demo swarm`. Their temporary files are in `directory`."""

    def __init__(self, options: SwarmOptions, directory: Path) -> None:
        self._options = options
        self._folder = SwarmFolder(find_template())
        self._launcher = launcher = Launcher(
            self._folder,
            ROVERS,
            directory,
            options.port,
            revive=not options.headless,
            show=lambda _rover, _line: None,
            on_exit=_fail_unless_killed,
        )
        self._fleet, ports = launcher.fleet, launcher.ports
        captions = Captions()
        self._watcher = Watcher(ports, captions)
        # Each device has its agent, the watcher and the starter as clients.
        self._audience = Audience(self._fleet, dict.fromkeys(ROVERS, 3))
        self.story = Story(self._fleet, launcher.agents, self._watcher, captions, ports)
        self.has_passed = False
        """Whether the story has come to its end."""

    async def run(self) -> None:
        """Start all processes, play the story, and stop them."""
        first, *_, last = (ports.amqtt for ports in self._launcher.ports.values())
        write_line(
            f"Starting the five rovers of {self._folder.path}, with amqtt on ports {first} to {last}."
        )
        await self._launcher.run(self._play, self._watcher.run)

    async def _play(self) -> None:
        options, story, audience = self._options, self.story, self._audience
        first_version = self._fleet.models.lowest(MODEL)
        await asyncio.gather(self._invite(), self._fleet.publish(first_version.stem))
        await story.open()
        await asyncio.sleep(options.seconds or 0)
        if not options.calm:
            await story.play_faults()
        self.has_passed = True
        write_line("All steps have succeeded.")
        if not options.headless and await audience.is_present():
            write_line("Press Ctrl-C to stop the demo.")
            await run_until_one_ends(story.go_on(), audience.wait_for_departure())

    async def _invite(self) -> None:
        page = self._launcher.page(ROVERS[0])
        if self._options.headless or self._options.calm or not self._audience.has_terminal:
            write_line(f"Open {page} to see the map.")
        else:
            await self._audience.wait_for_arrival(page)


def _fail_unless_killed(ending: AgentExit) -> None:
    if ending.status >= 0:
        raise AgentExitedError(ending.sentence)
