"""Replicates the *saved work* of revoked operators: their halls, zones and calibrations.

The mesh drops the settings of a revoked operator, since a stolen key could otherwise block a topic for ever with a high
counter. But going back to an earlier zone or calibration could start a machine. So such a setting stays in use, marked
as unconfirmed, until another operator signs a successor. Meanwhile it can only make ground count as unwatched.

Every device must agree on that, including those that never had the setting. So it is retained, with its signature, on
`unconfirmed-setting/{id}/{name}`, and so is its successor. These documents form a grow-only set, from which each device
derives the same unconfirmed settings.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.core.interfaces.commissioning import is_saved_work
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.signed_documents.history import PastVersion
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_broker.api.security import ModelTrust

ID_CHARACTERS: Final = 16
"""How much of a document's digest its topic has."""
DOCUMENTS_MAX: Final = 128
"""Maximum documents of one setting: two for each of the operators that a history remembers."""


class UnconfirmedWork:
    """The documents on `unconfirmed-setting/` that one device knows.

    Args:
        site: The device's site.
        trust: Verifies signatures.
    """

    def __init__(self, site: str, trust: ModelTrust) -> None:
        self._site = site
        self._trust = trust
        self.documents: dict[str, dict[str, Document]] = {}
        """By `Setting.key`, and then by digest."""

    def read(self, payload: bytes) -> tuple[str, Document]:
        """Return the key and the document of saved work, whether or not its operator is revoked.

        Raises:
            ManifestSignatureError: No operator has signed it for this site.
            SettingError: It is no saved work.
        """
        document = read_document(None, "", payload)
        setting = read_setting(document.data)
        if not is_saved_work(setting.name):
            raise SettingError(f"{setting.name} no longer applies once its operator is revoked")
        topic = topic_names.setting_topic(
            site=self._site, name=setting.name, device=document.device
        )
        signature = self._trust.signature_of(topic, payload)
        version = msgspec.structs.replace(document.version, operator=signature.operator)
        return setting.key, document._replace(version=version, signature=signature)

    def add(self, key: str, document: Document) -> None:
        """Add a document from `read`."""
        by_digest = self.documents.setdefault(key, {})
        by_digest[document.version.sha256] = document
        if len(by_digest) > DOCUMENTS_MAX:
            del by_digest[min(by_digest, key=lambda digest: by_digest[digest].version.made_ms)]

    def topic(self, key: str, version: PastVersion) -> str:
        """Return the topic that retains a document."""
        digest, name = version.sha256[:ID_CHARACTERS], key.rpartition("/")[2]
        return topic_names.unconfirmed_topic(site=self._site, digest=digest, name=name)

    def of_revoked(self, key: str) -> dict[str, Document]:
        """Return a setting's documents whose operators are revoked, by digest."""
        return {
            digest: document
            for digest, document in self.documents.get(key, {}).items()
            if document.signature is not None and self._trust.is_revoked(document.signature.serial)
        }

    def awaiting(
        self, key: str, confirmed: PastVersion | None, past: Iterable[PastVersion]
    ) -> Document | None:
        """Return the work that awaits confirmation; None if all of it has a successor.

        A stolen key may have used the highest possible counter. So a setting also supersedes the one that it names as
        replaced, and with it all earlier ones under the same certificate.

        Args:
            key: The setting's key.
            confirmed: The setting of an operator who is not revoked, if there is one.
            past: The setting's history on this device.
        """
        ordered = sorted(self.of_revoked(key).values(), key=lambda document: document.version.order)
        last = {
            document.signature.serial: document
            for document in ordered
            if document.signature is not None
        }
        shared = (document.version for document in self.documents.get(key, {}).values())
        return without_successor(last.values(), confirmed, (*past, *shared))


def without_successor(
    work: Iterable[Document], confirmed: PastVersion | None, versions: Iterable[PastVersion]
) -> Document | None:
    """Return the last of these documents that `confirmed` does not exceed, and that no setting names as replaced."""
    replaced = {version.replaces for version in (confirmed, *versions) if version is not None}
    counter = 0 if confirmed is None else confirmed.counter
    waiting = (
        document
        for document in work
        if document.version.sha256 not in replaced and document.version.counter >= counter
    )
    return max(waiting, key=lambda document: document.version.order, default=None)
