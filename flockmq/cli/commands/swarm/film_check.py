"""Tries a detector on the films of a swarm's folder before it is published.

A wrong format or wrong labels can leave all shapes right, so a device's trial passes a version that finds nobody. Only
real pictures show that. Whatever keeps this check from running is printed, and does not keep the version back.
"""

from __future__ import annotations

import io
import re
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.layout import ROVERS_MAX
from flockmq.cli.commands.swarm.film_counts import (
    best_versions,
    describe_counts,
    first_lost_kind,
)
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.text import count_of, print_line
from flockmq_agent.contract.errors import AgentError, ModelUnusable, NoDevice

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq.cli.commands.swarm.compared_versions import FleetVersions, Runnable
    from flockmq.cli.commands.swarm.film_counts import FilmCounts
    from flockmq.cli.commands.swarm.films import Films

_FORMAT_ADVICE: Final = re.compile(r'format = "[\w-]+"( or "[\w-]+")*( if it is one)?')
"""How `flockmq model pack` names the formats that fit a file's shapes."""


class FilmCheck:
    """The check of one version of a detector.

    Args:
        models: The folder's models.
        version: The new version.
        fleet: The detector's versions in the fleet.
    """

    def __init__(self, models: FolderModels, version: Version, fleet: FleetVersions) -> None:
        self._models = models
        self._version = version
        self._fleet = fleet

    def run(self, new: Runnable, *, ignores_readers: bool) -> None:
        """Print what the new and the current version find.

        Raises:
            ModelUnusable: The new one never finds a kind that the current one finds in most frames of a film; or it
                finds nothing as an SSD, and is none.
            NoDevice: No device answers.
        """
        stem = self._version.stem
        try:
            films = self._films()
            if self._fleet.has_run(new.draft):
                print_line(f"{stem} has run before, so it is not tested on the videos")
                return
            current = self._current()
            counts = _count(films, [new, *current])
        except NoDevice:
            raise
        except AgentError as error:
            print_line(f"{stem} is not tested on the videos: {error}")
            return
        for name, reason in films.unreadable.items():
            print_line(f"warning: {stem} is not tested on {name}: {reason}")
        titles = [f"the new version {new.draft.version}"]
        titles += (f"the current version {each.draft.version}" for each in current)
        for line in describe_counts(counts, titles):
            print_line(line)
        lost = first_lost_kind(counts) if current else None
        format_ = new.draft.detection.format
        is_blind = not any(film.found[0] for film in counts)
        working = self._working_formats(films, current, format_) if lost or is_blind else ""
        if lost:
            kind, film = lost
            is_certain = not film.may_be_renamed
            problem = (
                f'{stem} never finds "{kind}" in the videos, although version {current[0].draft.version} finds it '
                f"in {film.found[1][kind]} of {count_of(film.frames, 'frame')} of {film.film}"
            )
        elif working:
            # Another format may find people in an empty room. But a true SSD is never tried in another.
            is_certain = format_ == "ssd"
            problem = f"{stem} finds none of the camera's classes in the videos"
        else:
            return
        remedy = (
            f"{working} works on the videos, so write that"
            if working
            else "check its format and labels"
        )
        problem += f"; {remedy} in {self._version.options_file.name}"
        if ignores_readers or not is_certain:
            print_line(f"warning: {problem}")
        else:
            raise ModelUnusable(
                f"nothing was published: {problem}; --ignore-readers overrides this"
            )

    def with_tried_advice(self, problem: str) -> str:
        """Return an error of packing that names the formats which work on the films, in place of all that fit."""
        working = ""
        if re.search(r"\bformat\b", problem):
            with suppress(AgentError):
                working = self._working_formats(self._films(), self._current())
        if not working:
            return problem
        advised, replaced = _FORMAT_ADVICE.subn(f"{working}, which works on the videos", problem)
        return advised if replaced else f"{problem}; {working} works on the videos"

    def _films(self) -> Films:
        from flockmq.cli.commands.swarm.films import Films  # noqa: PLC0415 - it loads the code for cameras

        cameras = self._models.cameras[self._version.model]
        rovers = SwarmFolder(self._version.options_file.parent).rovers(ROVERS_MAX)
        return Films(cameras, rovers)

    def _current(self) -> list[Runnable]:
        """Return the current version, if there is one and its file can be had."""
        try:
            running = self._fleet.running
            return [self._fleet.fetch(running)] if running else []
        except AgentError as error:
            print_line(
                f"warning: {self._version.stem} is not compared with the current version: {error}"
            )
            return []

    def _working_formats(self, films: Films, current: list[Runnable], tried: str = "") -> str:
        """Return `format = "..."` with the formats in which the new file does best; empty if none beats `tried`."""
        try:
            options = self._models.pack_options(self._version)
            labels = Path(options.labels) if options.labels else None
            with without_info_lines(), redirect_stdout(io.StringIO()):
                packed = films.in_each_format(self._version.files, labels, options.size)
            formats = [each.draft.detection.format for each in packed]
            if set(formats) <= {tried}:
                return ""
            counts = _count(films, [*packed, *current])
        except AgentError:
            return ""
        best = [f'"{formats[at]}"' for at in best_versions(counts, len(packed))]
        return f"format = {' or '.join(best)}" if best and f'"{tried}"' not in best else ""


def _count(films: Films, versions: Sequence[Runnable]) -> list[FilmCounts]:
    with without_info_lines() as errors, waiting("testing it on the videos", errors):
        return films.count(versions)
