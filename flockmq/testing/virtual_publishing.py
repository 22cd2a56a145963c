"""Publishes a version from a swarm's folder on virtual time, where `flockmq swarm publish` cannot run."""

from __future__ import annotations

import io
import re
from contextlib import redirect_stdout
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.model.swarm_packing import pack_version
from flockmq.cli.commands.model.wait import wait_for_version
from flockmq.models.publishing.signing import publish_signed, sign_package, topics_of
from flockmq.models.publishing.upload import upload
from flockmq.testing.waiting import DEADLINE_S
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq_agent.core.signed_documents.access import FleetAccess

__all__ = ["publish_in_process"]

DAYS: Final = 365


async def publish_in_process(
    models: FolderModels, version: Version, access: FleetAccess, devices: int
) -> list[str]:
    """Pack and publish a version, and wait until so many devices run it. Return the warnings about its package.

    Raises:
        AgentError: It cannot be packed, or the devices do not run it.
    """
    with temporary_folder() as directory:
        with redirect_stdout(io.StringIO()) as output:
            pack_version(models, version, directory / "package")
        package = read_package(directory / "package")
        fleet = await fetch_retained(access, topics_of(version.model))
        signed = sign_package(
            package.draft, package, {}, fleet, Signer(None, fleet.of_all_sites), DAYS
        )
        await upload(access, fleet, signed.payload, signed.manifest, package)
    await publish_signed(signed, access, None, watches=False)
    if devices:
        # Canaries and then the others each watch the version for its health window.
        within_s = DEADLINE_S + 2 * signed.manifest.rollout.health_window_s
        await wait_for_version(access, fleet.site, version.model, devices, within_s)
    return re.findall(r"(?m)^warning: (.*)", output.getvalue())
