"""Signs the model versions of the demo, like `flockmq model publish`, with an operator's certificate."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.inference.models.manifest import encode_manifest, manifest_from_draft
from flockmq_agent.inference.models.packages.package_folder import PackageFolder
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
        self._site = site
        self._files = PackageFolder()
        self._counter = 0

    def signed(self, name: str, version: str) -> bytes:
        """Return the signed manifest of a version, ready to publish."""
        self._counter += 1
        now_ms = wall_ms()
        manifest = manifest_from_draft(
            self._files.package(name, version).draft,
            site=self._site,
            counter=self._counter,
            made_ms=now_ms,
            expires_ms=now_ms + LIFE_DAYS * DAY_MS,
        )
        return self._key.sign(encode_manifest(manifest))
