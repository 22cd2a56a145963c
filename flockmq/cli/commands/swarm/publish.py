"""`flockmq swarm publish`: packs versions from a swarm's folder, and publishes them.

`flockmq swarm run`, the demo, `LocalSwarm` and Compose all publish through this command.
"""

from __future__ import annotations

import asyncio
import shlex
from typing import TYPE_CHECKING

from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.commands.model.publish import publish
from flockmq.cli.commands.swarm.compared_versions import FleetVersions, read_runnable
from flockmq.cli.commands.swarm.film_check import FilmCheck
from flockmq.cli.commands.swarm.published_options import pack_for_fleet, warn_of_edits
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError, ModelUnusable, NoDevice
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.config.swarm_folder import SETTINGS
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_broker.api.topics import model_topic

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq.cli.commands.model.publish import PublishSettings
    from flockmq.cli.connection.connect import Target
    from flockmq.models.publishing.signing import PublishResult


def publish_from_folder(
    folder: Path, version: str | None, target: Target, settings: PublishSettings
) -> dict[str, list[PublishResult]]:
    """Publish a version, or else the lowest of each model that the fleet lacks. Return the results for `--json`.

    Raises:
        ConfigError: A file of the folder is missing or broken.
        AgentError: See `pack_version`, `FilmCheck.run` and `publish`.
    """
    models = SwarmFolder(folder).models()
    for warning in models.misnamed():
        print_line(f"warning: {warning}")
    try:
        if version is None:
            return {"published": _publish_lacking(models, target, settings)}
        return {"published": [_publish(models, models.find(version), target, settings)]}
    except NoDevice as error:
        if target.identity is not None or isinstance(error, OutcomeUnknown):
            raise
        raise NoDevice(
            f"{error}; for a swarm on this machine, copy the command that `flockmq swarm run` printed"
        ) from None


def _publish_lacking(
    models: FolderModels, target: Target, settings: PublishSettings
) -> list[PublishResult]:
    if settings.sites:
        raise ConfigError("--site needs a version; add one after the folder name")
    if not models.on_rovers:
        print_line(f"{SETTINGS} specifies no model for the rovers, so nothing is published")
        return []
    fleet = asyncio.run(fetch_retained(target, ["flock/v1/+/model/+"]))
    only_first = settings._replace(first=True)
    results = []
    for model in models.on_rovers:
        if model_topic(site=fleet.site, name=model) in fleet.retained:
            versions = models.numbered(model)
            example = shlex.quote(versions[-1].stem) if versions else f"{model}-2"
            print_line(
                f"the fleet keeps its version of {model}; "
                f"to replace it, add a version after the folder name, such as {example}"
            )
            if running := FleetVersions(models, model, target, ()).running:
                warn_of_edits(models, running)
            continue
        try:
            results.append(_publish(models, models.lowest(model), target, only_first))
        except ConfigError as error:
            # The rovers may be driven by hand before the model of [model] has been trained.
            if (model in models.required and model != models.main) or models.numbered(model):
                raise
            print_line(f"warning: {model} is not published: {error}")
    return results


def _publish(
    models: FolderModels, version: Version, target: Target, settings: PublishSettings
) -> PublishResult:
    fleet = FleetVersions(models, version.model, target, settings.sites)
    check = FilmCheck(models, version, fleet) if version.model in models.cameras else None
    with temporary_folder() as directory:
        try:
            package = pack_for_fleet(models, version, fleet, directory, is_first=settings.first)
        except ModelUnusable as error:
            raise ModelUnusable(
                check.with_tried_advice(str(error)) if check else str(error)
            ) from None
        if check and not (settings.first and fleet.running):
            check.run(read_runnable(package), ignores_readers="ignores_readers" in settings.rollout)
        return publish(str(package), target, settings)
