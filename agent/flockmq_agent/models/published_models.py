"""Looks up the fleet's current version of each model in the manifests that operators have published."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.models.manifest import InvalidManifestError, read_manifest
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    read_envelope,
)
from flockmq_broker.api.topics import parse, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.models.manifest import Manifest


class PublishedModels:
    """The published manifests, including those of models that this device does not run.

    Args:
        local_device: This device.
    """

    def __init__(self, local_device: LocalDevice) -> None:
        self._node = local_device.node
        self._site = local_device.site
        self._manifests: dict[str, tuple[bytes, Manifest]] = {}
        """Cache of (payload, parsed manifest), by model name."""

    def __iter__(self) -> Iterator[str]:
        """Yield the names of all models."""
        for topic, _, _ in self._node.ingress.retained_matching(f"flock/v1/{self._site}/model/+"):
            yield parse(topic)["name"]

    @property
    def joining(self) -> bool:
        """Whether this device is still joining the mesh, so that manifests may be missing."""
        return self._node.joining

    def manifest(self, name: str) -> Manifest | None:
        """Return the manifest of a model's current version; None if there is none."""
        try:
            topic = topic_names.model_topic(site=self._site, name=name)
        except ValueError:
            return None
        payload = self._node.retained_value(topic)
        if not payload:
            self._manifests.pop(name, None)
            return None
        cached = self._manifests.get(name)
        if cached is None or cached[0] != payload:
            try:
                cached = payload, read_manifest(manifest_in(read_envelope(payload)))
            except (InvalidManifestError, ManifestSignatureError):
                return None
            self._manifests[name] = cached
        return cached[1]
