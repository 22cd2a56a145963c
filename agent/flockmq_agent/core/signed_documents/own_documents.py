"""Finds the last document that an operator has published on a topic, in that operator's identity folder.

A device that has been out of range lacks the operator's latest documents. A counter that only exceeded what this device
has would lose against them. The folder already has the manifests, for rollbacks, and this module adds the settings.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.signed_documents.kinds import MODEL, key_of, kind_of
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import get_logger, write_file
from flockmq_broker.api.security import ManifestSignatureError, write_envelope
from flockmq_broker.api.topics import is_id, parse, setting_topic

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq_agent.core.signed_documents.selection import Document

MANIFESTS_FOLDER: Final = "published"
SETTINGS_FOLDER: Final = "published-settings"
"""It has one file for each setting, and a site has a limited number of those."""

logger = get_logger(__name__)


def manifest_files(identity: Path, site: str, name: str) -> list[Path]:
    """Return the files with the published manifests of a model, in the order of their counters."""
    return sorted((identity / MANIFESTS_FOLDER).glob(f"{site}.{name}.*.json"))


def last_published(identity: Path, topic: str) -> Document | None:
    """Return the operator's last readable document on a topic, without its signature; None if there is none."""
    if kind_of(topic) is MODEL:
        files = manifest_files(identity, parse(topic)["site"], key_of(topic))
    else:
        files = [_setting_file(identity, topic)]
    for file in reversed(files):
        with suppress(OSError, ManifestSignatureError):
            return read_document(None, topic, write_envelope(file.read_bytes()))
    return None


def setting_topics(identity: Path, site: str) -> Iterator[str]:
    """Yield the topic of each setting that the operator has published in a site."""
    for file in sorted((identity / SETTINGS_FOLDER).glob(f"{site}.*.json")):
        device, _, name = file.stem.removeprefix(f"{site}.").rpartition(".")
        if is_id(name) and (not device or is_id(device)):
            yield setting_topic(site=site, name=name, device=device)


def remember_setting(identity: Path | None, topic: str, payload: bytes) -> None:
    """Store a published setting. A folder that cannot be written gets a warning, since the setting is in effect."""
    if identity is None:
        return
    file = _setting_file(identity, topic)
    try:
        file.parent.mkdir(mode=0o700, exist_ok=True)
        write_file(file, read_document(None, topic, payload).data)
    except (OSError, SecretUnusable) as error:
        logger.warning(
            "the setting is published, but not stored in %s (%s); make that folder writable, or your next change may "
            "lose at a device that has missed this one", file.parent, error,
        )  # fmt: skip


def _setting_file(identity: Path, topic: str) -> Path:
    return (
        identity
        / SETTINGS_FOLDER
        / f"{parse(topic)['site']}.{key_of(topic).replace('/', '.')}.json"
    )
