"""Gets the versions that `swarm publish` compares: the new one from its package, and the one that the fleet runs."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from flockmq.cli.apps.swarm.models import numbers_in
from flockmq.cli.commands.model.packing_options import DetectorOptions
from flockmq.cli.commands.model.publish import fetch_lineage
from flockmq.cli.output.progress import waiting
from flockmq.models.packing.builder import read_models
from flockmq.models.publishing.download import download
from flockmq.models.publishing.history import read_published
from flockmq.models.publishing.lineage import record_of
from flockmq.models.publishing.signing import topics_of
from flockmq_agent.contract.errors import AgentError, ModelMissing
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.engine.model_kinds import SOURCE_KINDS
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq.cli.apps.swarm.models import FolderModels
    from flockmq.cli.connection.connect import Target
    from flockmq.models.publishing.lineage import Lineage
    from flockmq_agent.models.manifest import Draft, Manifest, Variant, VersionRecord


class Runnable(NamedTuple):
    """A version, with its file for the CPU."""

    draft: Draft
    data: bytes


def read_runnable(package: Path) -> Runnable:
    """Return the version in a package. Raises ModelMissing."""
    loaded = read_package(package)
    return Runnable(loaded.draft, loaded.read_content(_for_cpu(loaded.draft).content.sha256))


class FleetVersions:
    """The versions of a model that a fleet runs and has run. The device is asked at the first use.

    A backbone broker keeps no such list, and sends no files. With `--site`, the operator's history therefore counts.

    Args:
        models: The folder's models.
        name: The model.
        target: The device, or with `sites` the backbone.
        sites: The values of `--site`.
    """

    def __init__(
        self, models: FolderModels, name: str, target: Target, sites: Sequence[str]
    ) -> None:
        self._models = models
        self._name = name
        self._target = target
        self._sites = [models.site if site == "all" else site for site in sites]

    def has_run(self, draft: Draft) -> bool:
        """Return whether the fleet runs or has run a version. Raises NoDevice."""
        if self._sites:
            return record_of(draft) in map(record_of, self._history(self._sites))
        return self._lineage.has_run(draft)

    def earlier(self, version: str) -> VersionRecord | None:
        """Return the last version that has run under a name, unless it is current and the highest. Raises NoDevice."""
        if self._sites:
            current, records = self.running, [*map(record_of, self._history(self._sites))]
        else:
            current, records = self._lineage.current, self._lineage.records
        is_highest = all(numbers_in(record.version) <= numbers_in(version) for record in records)
        if current is None or (current.version == version and is_highest):
            return None
        return next((record for record in reversed(records) if record.version == version), None)

    @cached_property
    def running(self) -> Manifest | None:
        """The version that the fleet runs: after one that has failed, the one before. Raises NoDevice."""
        if self._sites:
            return next(reversed(self._history(self._sites)), None)
        current, records = self._lineage.current, self._lineage.records
        if current is None or self._lineage.is_current_running:
            return current
        earlier = (old for old in self._history([current.site]) if [record_of(old)] == records[-1:])
        return next(earlier, current)

    def fetch(self, published: Manifest) -> Runnable:
        """Return a version with its file: from the folder if that still has it, and otherwise from a device.

        Raises:
            AgentError: Neither has the file.
        """
        content, version_name = _for_cpu(published).content, published.version
        with suppress(AgentError):
            version = self._models.find(f"{self._name}-{version_name}")
            files = read_models(version.files)
            if format_ := published.detection.format:
                options = DetectorOptions(format_, size=self._models.pack_options(version).size)
                from flockmq.cli.commands.model.detectors import prepare_detector  # noqa: PLC0415 - it loads the code for cameras

                files = prepare_detector(files, options)
            for _, data in files:
                if sha256_of(data) == content.sha256:
                    return Runnable(published, data)
        if self._sites:
            raise ModelMissing(f"the folder no longer has the file of version {version_name}")
        fleet = asyncio.run(fetch_retained(self._target, topics_of(self._name)))
        with waiting(f"downloading version {version_name}"):
            data = asyncio.run(download(self._target, fleet, self._name, content))
        return Runnable(published, data)

    @cached_property
    def _lineage(self) -> Lineage:
        return fetch_lineage(self._name, self._target)

    def _history(self, sites: Sequence[str]) -> list[Manifest]:
        """Return what this operator has published at these sites, without the versions that never ran."""
        identity = self._target.identity
        manifests: list[Manifest] = []
        for site in sites:
            with suppress(ModelMissing):
                published = read_published(identity, site, self._name) if identity else []
                manifests += (old.manifest for old in published if not old.unused)
        return manifests


def _for_cpu(draft: Draft) -> Variant:
    return next(filter(None, map(draft.variant, SOURCE_KINDS)))
