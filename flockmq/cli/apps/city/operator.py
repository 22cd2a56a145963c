"""Signs the model versions of the demo, like `flockmq model publish`, with an operator's certificate."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq.models.publishing.history import read_published, remember
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.models.manifest import encode_manifest, manifest_from_draft
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, ModelKey

if TYPE_CHECKING:
    from pathlib import Path

LIFE_DAYS: Final = 1
"""Validity of a signed manifest: longer than any demo."""


class DemoOperator:
    """The operator of the demo's fleet.

    Args:
        identity: The operator's identity folder.
        site: The fleet's site.
    """

    def __init__(self, identity: Path, site: str) -> None:
        self._key = ModelKey(identity, wall_ms())
        self._identity = identity
        self._site = site
        self._files = PackageFolder()

    def signed(self, name: str, version: str) -> bytes:
        """Return the signed manifest of a version, ready to publish, and store it for rollbacks."""
        counter = 1
        with suppress(ModelMissing):  # a rollback on the dashboard has a counter too
            counter += read_published(self._identity, self._site, name)[-1].manifest.counter
        package = self._files.package(name, version)
        now_ms = wall_ms()
        manifest = manifest_from_draft(
            package.draft,
            site=self._site,
            counter=counter,
            made_ms=now_ms,
            expires_ms=now_ms + LIFE_DAYS * DAY_MS,
        )
        data = encode_manifest(manifest)
        remember(self._identity, manifest, data, package.folder)
        return self._key.sign(data)
