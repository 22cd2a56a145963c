"""The operator's history of published versions, for rollbacks.

The operator's identity folder stores the latest PUBLISHED_MAX manifests of each model as they were signed, each in a
file named by site, model and counter. A `.from` file beside it has the path of the package folder, which may have been
deleted since. An `.unused` file has the state of a version that no device was running when it was replaced.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.core.signed_documents.own_documents import MANIFESTS_FOLDER, manifest_files
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest
from flockmq_agent.models.rollout.canary_selection import RUNNING
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import write_file

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.contract.messages import ModelState
    from flockmq_agent.models.manifest import Manifest

FOLDER: Final = MANIFESTS_FOLDER
FROM: Final = ".from"
UNUSED: Final = ".unused"
REJECTED: Final = ("failed", "rolled-back", "refused", "held")
"""The states in which devices have rejected a version."""
PUBLISHED_MAX: Final = 32
"""Number of manifests stored for each model: at most 7 MB. The value is an estimate, not measured."""


class PublishedVersion(NamedTuple):
    """A version that was published earlier."""

    manifest: Manifest
    folder: Path | None
    """The folder of the version's package; None if unknown."""
    unused: str
    """The version's state when it was replaced, if no device was running it then. Empty if a device was running it, or
    if that is unknown."""

    @property
    def is_rejected(self) -> bool:
        """Whether devices have tried or checked the version, and rejected it."""
        return self.unused in REJECTED


def remember(identity: Path, manifest: Manifest, data: bytes, package: Path | None) -> None:
    """Store a published manifest, and the folder of its package.

    Raises:
        SecretUnusable: A file cannot be written.
    """
    folder = identity / FOLDER
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise SecretUnusable(f"{folder} cannot be created: {error.strerror}") from None
    file = _file_of(identity, manifest)
    if package is not None:
        write_file(file.with_suffix(FROM), str(package.absolute()).encode())
    write_file(file, data)
    for old in manifest_files(identity, manifest.site, manifest.name)[:-PUBLISHED_MAX]:
        for path in (old, old.with_suffix(FROM), old.with_suffix(UNUSED)):
            _delete(path)


def note_states(identity: Path, replaced: Manifest, states: Collection[ModelState]) -> None:
    """Record whether devices run a version that is about to be replaced, unless another operator published it.

    Args:
        identity: The operator's identity folder.
        replaced: The version.
        states: The state that each device reports for the version.

    Raises:
        SecretUnusable: The file cannot be written.
    """
    file = _file_of(identity, replaced)
    if not file.exists() or find_superseded(identity, replaced) is not None:
        return
    if not states or RUNNING.intersection(states):
        _delete(file.with_suffix(UNUSED))
    else:
        state = next((state for state in REJECTED if state in states), "missing")
        write_file(file.with_suffix(UNUSED), state.encode())


def _delete(path: Path) -> None:
    """Delete a file if it exists. Raises SecretUnusable."""
    try:
        if path.exists():  # on a read-only disk, even deleting a missing file fails
            path.unlink()
    except OSError as error:
        raise SecretUnusable(f"{path} cannot be deleted: {error.strerror}") from None


def read_published(identity: Path, site: str, name: str) -> list[PublishedVersion]:
    """Return the published versions of a model, the latest last.

    Raises:
        ModelMissing: This operator has published none.
    """
    versions = []
    for path in manifest_files(identity, site, name):
        with contextlib.suppress(OSError, InvalidManifestError):
            manifest = read_manifest(path.read_bytes())
            package = _read_beside(path, FROM)
            unused = _read_beside(path, UNUSED) or ""
            versions.append(PublishedVersion(manifest, Path(package) if package else None, unused))
    if not versions:
        raise ModelMissing(
            f"{identity / FOLDER} has no published version of {name} at site {site}; publish an older package with "
            "`flockmq model publish`"
        )
    return versions


def _read_beside(path: Path, suffix: str) -> str | None:
    """Return the text of the file beside a manifest; None if there is none."""
    try:
        return path.with_suffix(suffix).read_text()
    except (OSError, ValueError):
        return None


def find_superseded(identity: Path, current: Manifest) -> Manifest | None:
    """Return this operator's version that has the same counter as the current one, if the two differ."""
    try:
        own = read_manifest(_file_of(identity, current).read_bytes())
    except (OSError, InvalidManifestError):
        return None
    return own if own != current else None


def _file_of(identity: Path, manifest: Manifest) -> Path:
    return identity / FOLDER / f"{manifest.site}.{manifest.name}.{manifest.counter:016d}.json"
