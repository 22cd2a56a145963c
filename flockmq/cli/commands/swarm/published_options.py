"""Compares what a folder says about a version today with the options that the version was published with.

A camera's `format`, `labels` and `size` and the file `cases.toml` serve all versions, and are edited for the newest.
Such an edit must neither change an earlier version nor block the way back to it, and it does not reach the running one.
"""

from __future__ import annotations

import io
import json
from contextlib import redirect_stdout, suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq.cli.apps.swarm.pack_options import PackOptions
from flockmq.cli.apps.swarm.version_edits import APPLY
from flockmq.cli.commands.model.swarm_packing import pack_version, pack_with
from flockmq.cli.output.text import print_line
from flockmq.models.publishing.lineage import differences, record_of
from flockmq_agent.contract.errors import AgentError, ConfigError
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.models.class_mapping import comparable
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq.cli.commands.swarm.compared_versions import FleetVersions
    from flockmq_agent.models.manifest import Draft, Manifest, VersionRecord


def pack_for_fleet(
    models: FolderModels, version: Version, fleet: FleetVersions, directory: Path, *, is_first: bool
) -> Path:
    """Pack a version below `directory`, and return its package. One that goes back gets the options that it ran with.

    Labels may contradict the file of a version that has run. So may those of a first version, if they are right for
    the `kinds` of all its cameras: such a folder works, and is packed anew at each start on a laptop.

    Raises:
        AgentError: See `pack_version`.
    """

    def tolerates(draft: Draft, right: set[str]) -> bool:
        wanted = (camera.get("kinds") for camera in models.cameras.get(version.model, [{}]))
        works = all(kinds and right.issuperset(map(comparable, kinds)) for kinds in wanted)
        return (is_first and works) or fleet.has_run(draft)

    package = directory / "package"
    try:
        pack_version(models, version, package, tolerates)
    except AgentError as error:
        if (earlier := _pack_as_it_ran(models, version, fleet, directory)) is None:
            raise
        print_line(
            f"warning: {version.stem} is restored as it ran before, since the folder no longer fits it: {error}"
        )
        return earlier
    draft = read_package(package).draft
    if not draft.detection.format or fleet.has_run(draft):
        return package
    if (earlier := _pack_as_it_ran(models, version, fleet, directory)) is None:
        return package
    changes = " and ".join(differences(record_of(read_package(earlier).draft), record_of(draft)))
    print_line(
        f"warning: {version.stem} is restored as it ran before, although the folder now gives it {changes}; {APPLY}"
    )
    return earlier


def warn_of_edits(models: FolderModels, running: Manifest) -> None:
    """Print a warning if the folder now gives the running version other labels, another format or another size."""
    try:
        version = models.find(f"{running.name}-{running.version}")
    except ConfigError:  # it was published from elsewhere
        return
    try:
        options = models.pack_options(version)
        if not (options.format or options.labels or options.size):
            return
        with temporary_folder() as directory, redirect_stdout(io.StringIO()):
            pack_version(models, version, directory / "package", lambda *_: True)
            draft = read_package(directory / "package").draft
    except AgentError as error:
        print_line(
            f"warning: {version.stem} runs as it was published, but the folder no longer fits it: {error}"
        )
        return
    if changes := " and ".join(differences(record_of(running), record_of(draft))):
        print_line(
            f"warning: {version.stem} runs as it was published, although the folder now gives it {changes}; {APPLY}"
        )


def _pack_as_it_ran(
    models: FolderModels, version: Version, fleet: FleetVersions, directory: Path
) -> Path | None:
    """Return the package of the earlier version with this name and file; None if the fleet has run no such version.

    It has no cases of its own, since publishing keeps those that it has passed.
    """
    package = directory / "as it ran"
    try:
        options = models.pack_options(version)
    except ConfigError:
        options = PackOptions()
    with suppress(AgentError), redirect_stdout(io.StringIO()):
        if version.model in models.cameras:
            if (record := fleet.earlier(version.name)) is None:
                return None
            if record.detection:  # a device's history knows only the file
                options = _with_keys_of(record, options, directory / "labels.json")
        pack_with(models, version, replace(options, cases=""), package, lambda *_: True)
        if fleet.earlier(version.name) and fleet.has_run(read_package(package).draft):
            return package
    return None


def _with_keys_of(record: VersionRecord, options: PackOptions, labels: Path) -> PackOptions:
    """Return the options with the format, the labels and the size of an earlier version. Writes the file `labels`."""
    assert record.detection is not None, "the caller checked it"
    names = {number: name for number, name in enumerate(record.detection.labels) if name}
    labels.write_text(json.dumps(names))
    layout = picture_layout(TensorInfo(record.shape, "float32"))
    return replace(
        options,
        format=record.detection.format,
        labels=str(labels) if names else "",
        size=(layout.width, layout.height) if layout else None,
    )
