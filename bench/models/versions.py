"""Model versions for `models`: packed into one folder, and signed by an operator of the fleet."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from bench.models.model_device import MODEL, SITE
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.models.manifest import (
    Draft,
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_key import ModelKey

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

__all__ = ["SignableVersion", "VersionSigner", "make_versions"]

SAMPLE_SEED: Final = 1


class SignableVersion(NamedTuple):
    """A version whose files are in the folder."""

    draft: Draft
    size_bytes: int


def make_versions(
    folder: Path, network: Callable[[int], bytes], count: int
) -> list[SignableVersion]:
    """Create versions from consecutive seeds; they share only their shape."""
    return [_make(folder, f"{number}", network(number)) for number in range(1, count + 1)]


def _make(folder: Path, version: str, data: bytes) -> SignableVersion:
    described = VersionDescription(
        MODEL, version, "a benchmark", RolloutPolicy(), 0.0, 1.0, SAMPLE_SEED, tolerance=None
    )
    draft, contents = pack(described, [("network.tflite", data)])
    write_package(folder / f"{MODEL}-{version}", draft, contents)
    content = draft.variants[0].content
    return SignableVersion(draft, content.size_bytes)


class VersionSigner:
    """Signs versions.

    Args:
        fleet: The folder that `make_fleet` created.
    """

    def __init__(self, fleet: Path) -> None:
        self._key = ModelKey(identity_of(fleet, DESK), wall_ms())
        self._counter = 0

    def sign(self, draft: Draft) -> bytes:
        """Return a new signed manifest for this version."""
        self._counter += 1
        now_ms = wall_ms()
        manifest = manifest_from_draft(
            draft, site=SITE, counter=self._counter, made_ms=now_ms, expires_ms=now_ms + DAY_MS
        )
        return self._key.sign(encode_manifest(manifest))
