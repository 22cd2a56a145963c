"""Implements `flockmq swarm run`.

A folder that is broken from the start ends the command with one sentence. Once the user has begun to edit, the same
sentence is printed, and the command waits for the next edit, so that a typing error does not cost the swarm's state.
"""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from typing import TYPE_CHECKING

from flockmq.cli.apps.demo.process import SignalHandler, write_line
from flockmq.cli.apps.swarm.agents import AWAY_S, AgentExitedError
from flockmq.cli.apps.swarm.drills import perform, take_requests
from flockmq.cli.apps.swarm.edits import POLL_S, EditWatcher, revisions_of
from flockmq.cli.apps.swarm.folder import SwarmFolder, control_warning
from flockmq.cli.apps.swarm.launcher import Launcher
from flockmq.cli.apps.swarm.pretending import pretending
from flockmq.cli.apps.swarm.version_edits import VersionEdits
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.cli.apps.swarm.agents import AgentExit
    from flockmq.cli.apps.swarm.edits import Edit, Revisions
    from flockmq.cli.apps.swarm.models import FolderModels, Version


async def run_swarm(path: Path, devices: int | None, port: int | None) -> int:
    """Run a swarm's folder until a signal arrives, and return the exit status, which is 0 for Ctrl-C."""
    stopped_by = SignalHandler()
    with pretending, temporary_folder("flockmq-swarm-") as directory:
        try:
            await _LiveSwarm(SwarmFolder(path), devices, port, directory).run()
        except asyncio.CancelledError:
            if stopped_by.signal is None:
                raise
            if stopped_by.signal != signal.SIGINT:
                return 128 + stopped_by.signal
    return 0


def _revisions_of(version: Version) -> Revisions:
    return revisions_of([*version.files, version.options_file])


class _LiveSwarm:
    """A swarm that prints what it does, and follows the user's edits."""

    def __init__(
        self, folder: SwarmFolder, devices: int | None, port: int | None, directory: Path
    ) -> None:
        self._folder = folder
        self._rovers = rovers = folder.rovers(devices)
        self._warnings: list[str] = []
        self._warn_of_names(folder.models())
        self._launcher = Launcher(
            folder, rovers, directory, port, revive=True, show=self._show, on_exit=self._on_exit
        )
        self._fleet = self._launcher.fleet
        self._edits = EditWatcher(folder.path, folder.settings())
        self._version_edits = VersionEdits()
        self._was_edited = False
        self._last_problem = ""
        self._published: set[tuple[str, str]] = set()
        """Each site and model that has got its first version. The user may rename both."""
        self._first_versions: dict[str, Revisions] = {}
        """The files of each version that this command has published by itself, as they were then, by its stem."""
        self._log_positions: Counter[str] = Counter()
        self._operating = asyncio.Lock()
        """Keeps a button from killing the device at which a version is being published."""

    async def run(self) -> None:
        """Run until cancelled. Each round of the loop is one life of the devices."""
        write_line(f"Starting the swarm in {self._folder.path}. Press Ctrl-C to stop it.")
        if warning := control_warning(self._folder.path):
            write_line(f"Warning: {warning}")
        for rover, ports in self._launcher.ports.items():
            self._show(
                rover, f"MQTT at port {ports.amqtt}, dashboard at {self._launcher.page(rover)}"
            )
        while True:
            if left_out := self._fleet.left_out:
                write_line(f"On this machine, the devices run without {', '.join(left_out)}.")
            if self._fleet.needs_logins:
                write_line(
                    "With [users], agent.py must log in too: give `run`, or its own MQTT client, the username and "
                    "password of a user with the role device."
                )
            try:
                await self._launcher.run(
                    self._follow_edits, self._show_devices, self._serve_buttons
                )
            except FlockmqError as error:
                self._report(error)
                await self._next_edit()
                while not self._configure_devices():
                    await self._next_edit()

    async def _follow_edits(self) -> None:
        """Act on each edit, and return when the devices have to restart."""
        saved_files: list[Path] = []
        devices_are_outdated = False
        while True:
            try:
                await self._provide_models(saved_files)
            except FlockmqError as error:
                self._report(error)
            if not self._was_edited:
                write_line(
                    "To stop the rovers, run this command. To let them resume, replace `stop` with `go`:"
                )
                write_line(f"  {self._fleet.stopping_line()}")
            edit = await self._next_edit()
            saved_files = edit.files
            # Refused settings are tried again with each edit, which may bring a file that they lack.
            devices_are_outdated |= edit.concerns_devices
            if devices_are_outdated and self._configure_devices():
                self._warn_of_edits(self._fleet.models)  # before the devices forget their versions
                return
            if edit.concerns_agents:
                write_line("Restarting the agents.")
                self._launcher.agents.restart()

    async def _next_edit(self) -> Edit:
        edit = await self._edits.next_edit()
        self._was_edited, self._last_problem = True, ""
        write_line(f"Changed: {', '.join(file.name for file in edit.files)}")
        return edit

    def _configure_devices(self) -> bool:
        """Prepare the devices' next start, and return whether the settings are valid."""
        try:
            self._fleet.configure()
            self._edits.follow(self._folder.settings())
        except FlockmqError as error:
            self._report(error)
            return False
        write_line("Restarting the devices and agents.")
        return True

    async def _provide_models(self, saved_files: list[Path]) -> None:
        """Publish the lowest version of each model that has none yet, and print how to publish others.

        Those are the versions whose files were just saved, or after a start the highest of each model. A version that
        this command has published is offered only once its files have changed.
        """
        models = self._fleet.models
        self._warn_of_names(models)
        self._warn_of_edits(models)
        for model in models.on_rovers:
            try:
                await self._publish_once(model)
            except FlockmqError as error:
                # The rovers may be driven by hand before their model has been trained.
                if model == models.main and models.numbered(model):
                    raise
                write_line(f"Warning: {model} is not published: {error}")
        if saved_files:
            saved = {file.stem for file in saved_files}
            offered = [
                version
                for version in models.versions()
                if any(file.stem in saved for file in version.files)
            ]
        else:
            numbered = map(models.numbered, models.on_rovers)
            offered = [versions[-1] for versions in numbered if versions]
        for version in offered:
            if self._first_versions.get(version.stem) == _revisions_of(version):
                continue
            write_line(
                f"To publish version {version.name} of {version.model}, run this in another terminal:"
            )
            write_line(f"  {self._fleet.publishing_line(version.stem)}")

    async def _publish_once(self, model: str) -> None:
        fleet = self._fleet
        if (fleet.site, model) not in self._published:
            version = fleet.models.lowest(model)
            write_line(f"Publishing version {version.name} of {model}.")
            async with self._operating:
                revisions = _revisions_of(version)
                warnings = await fleet.publish(version.stem, "--first")
            self._first_versions[version.stem] = revisions
            for warning in warnings:
                if warning not in self._warnings:
                    write_line(f"Warning: {warning}")
            self._published.add((fleet.site, model))

    def _warn_of_names(self, models: FolderModels) -> None:
        """Name each model file that does not fit, once."""
        shown, self._warnings = self._warnings, models.misnamed()
        for warning in self._warnings:
            if warning not in shown:
                write_line(f"Warning: {warning}")

    def _warn_of_edits(self, models: FolderModels) -> None:
        """Name each new edit of labels, format or size that does not reach a running version."""
        running = (pair for versions in self._fleet.versions.values() for pair in versions.items())
        for warning in self._version_edits.describe(models, running):
            write_line(f"Warning: {warning}")
        self._edits.watch_labels(self._version_edits.label_files)

    async def _show_devices(self) -> None:
        """Print the devices' warnings, and the versions that each begins to run."""
        shown_versions: dict[tuple[str, str], str] = {}
        while True:
            for rover in self._rovers:
                with self._fleet.processes.log(rover).open("rb") as log:
                    log.seek(self._log_positions[rover])
                    lines = log.read().decode(errors="replace").splitlines()
                    self._log_positions[rover] = log.tell()
                for model, version in self._fleet.versions.get(rover, {}).items():
                    if version != shown_versions.get((rover, model)):
                        shown_versions[rover, model] = version
                        self._published.add((self._fleet.site, model))
                        lines.append(f"runs version {version} of {model}")
                for line in lines:
                    self._show(rover, f"device: {self._fleet.with_users_paths(line)}")
            await asyncio.sleep(POLL_S)

    async def _serve_buttons(self) -> None:
        while True:
            for request in take_requests(self._fleet):
                async with self._operating:
                    await perform(request, self._fleet, write_line)
            await asyncio.sleep(POLL_S)

    def _show(self, rover: str, line: str) -> None:
        write_line(f"{rover.ljust(max(map(len, self._rovers)))} | {line}")

    def _on_exit(self, ending: AgentExit) -> None:
        if ending.is_broken:
            self._report(AgentExitedError(ending.sentence))
        else:
            write_line(f"flockmq: {ending.sentence}; restarting it in {AWAY_S:g} s")

    def _report(self, error: Exception) -> None:
        """Raise the error if nothing was edited yet. Otherwise print it once, although every rover has it."""
        problem = self._fleet.with_users_paths(str(error))
        if not self._was_edited:
            raise FlockmqError(problem) from error
        if problem != self._last_problem:
            self._last_problem = problem
            write_line(f"flockmq: {problem}")
            write_line("Save a file to try again.")
