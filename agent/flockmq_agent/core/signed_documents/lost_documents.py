"""Remembers the documents that have lost a conflict, so that the status can name them.

In a split network, each operator is told that the publication has succeeded. One of them is undone later, when nobody
may be watching. So that loss is stored, and stays a problem until the model or setting is published again. A document
that its own operator has replaced with a later one is not a loss.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

import msgspec

from flockmq_agent.core.signed_documents.history import PastVersion, is_concurrent_with
from flockmq_broker.api.runtime import StoredValue

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_agent.core.signed_documents.history import ManifestHistory


class Conflict(msgspec.Struct, frozen=True):
    """A document that has lost, and the one that was current when the device learnt of that."""

    loser: PastVersion
    winner: PastVersion


def is_revised_by(version: PastVersion, successor: PastVersion) -> bool:
    """Return whether `successor` is a later document of the same operator, and beats `version`."""
    is_later = successor.made_ms >= version.made_ms and successor.order > version.order
    return is_later and "" != version.operator == successor.operator


def has_lost(version: PastVersion, past: list[PastVersion]) -> bool:
    """Return whether a history proves that its last document has displaced `version` without knowledge of it.

    Each document names the one that it replaces. The proof is that this chain passes `version` by. If the device has
    missed a part of the chain, it can tell only that a document was signed after the one that beats it.
    """
    if any(other.replaces == version.sha256 or is_revised_by(version, other) for other in past):
        return False
    by_digest = {other.sha256: other for other in past}
    ancestor = past[-1] if past[-1].order > version.order else None
    while ancestor is not None:
        if (
            ancestor.counter < version.counter
            or ancestor.made_ms < version.made_ms
            or is_concurrent_with(ancestor, version)
        ):
            return True
        ancestor = by_digest.pop(ancestor.replaces, None)
    return False


class LostDocuments:
    """The open conflicts of one device's documents of one kind. They are stored at `path`."""

    def __init__(self, path: Path, history: ManifestHistory) -> None:
        consequence = "the status no longer lists the publications that have lost a conflict"
        self._file = StoredValue(path, dict[str, list[Conflict]], {}, consequence)
        self._history = history
        self._lock = threading.Lock()

    def open_conflicts(self) -> dict[str, list[Conflict]]:
        """Return, by key, the conflicts whose winner is still current. The history's length limits their number."""
        conflicts: dict[str, list[Conflict]] = {}
        for key, stored in self._file.value.items():
            past = self._history.past().get(key, [])
            for conflict in stored:
                if conflict.loser in past and conflict.winner == past[-1]:
                    conflicts.setdefault(key, []).append(conflict)
        return conflicts

    def review(self, key: str, version: PastVersion) -> bool:
        """Return whether a document in the history has lost a conflict, and store it if so. Blocks on the disk."""
        with self._lock:
            past, conflicts = self._history.past().get(key, []), self.open_conflicts()
            if version not in past or not has_lost(version, past):
                return False
            others = [conflict for conflict in conflicts.get(key, []) if conflict.loser != version]
            self._file.value = conflicts | {key: [*others, Conflict(version, past[-1])]}
            self._file.try_write()
            return True
