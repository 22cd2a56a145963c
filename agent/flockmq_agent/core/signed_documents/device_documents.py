"""Manages a device's signed documents of one kind: their history, conflicts, and convergence on the winner."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.signed_documents.conflicts import ConflictTracker
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.core.signed_documents.kinds import SETTING, format_key
from flockmq_agent.core.signed_documents.lost_documents import Conflict, LostDocuments
from flockmq_agent.core.signed_documents.restorer import ManifestRestorer
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.history import PastVersion
    from flockmq_agent.core.signed_documents.kinds import DocumentKind
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.security import ModelTrust

logger = get_logger(__name__)


class DeviceDocuments:
    """One device's model manifests, or its settings.

    Args:
        kind: The kind of document: MODEL or SETTING.
        local_device: This device.
        world: The device's world.
        trust: Verifies signatures; None if there are no identities.
        state: The device's state folder.
        note: Called with a sentence about each document that lost a conflict, for the events of the live page.
    """

    def __init__(
        self,
        kind: DocumentKind,
        local_device: LocalDevice,
        world: World,
        trust: ModelTrust | None,
        state: Path,
        note: Callable[[str], None],
    ) -> None:
        self._kind = kind
        self._node = local_device.node
        self._world = world
        self._note = note
        self.trust = trust
        self.history = ManifestHistory(state / kind.file, self._is_revoked, local_device.site)
        self._lost = LostDocuments(state / f"lost-{kind.file}", self.history)
        self.conflicts = ConflictTracker(
            kind.name, local_device, self.history, self._lost, trust, self._others, self._on_lost
        )
        self._restorers: dict[str, ManifestRestorer] = {}
        """The restorer of each topic."""
        self._logged: set[tuple[str, str, str]] = set()
        """Keys of the current problems, which have already been logged."""

    def problems(self, more: Iterable[ProblemFinding] = ()) -> list[ProblemFinding]:
        """Return `more`, and problems for the documents of revoked operators and for lost conflicts. Log each once."""
        kind, findings = self._kind, [*more]
        finding_keys = {finding.key for finding in findings}
        for key, last in self.history.of_revoked().items():
            if self._is_stop(key):
                continue
            what = kind.is_revoked.format(
                by=last.operator, version=last.version, about=format_key(key)
            )
            do = f"let another operator run `{kind.command}`"
            note = ProblemFinding("signed", what, do=do, level=NOTE, about=f"{kind.name} {key}")
            findings += [] if note.key in finding_keys else [note]
        for key, conflicts in self._lost.open_conflicts().items():
            if not self._is_stop(key):
                findings += [self._conflict_problem(key, conflict) for conflict in conflicts]
        for finding in findings:
            if finding.key not in self._logged:
                logger.warning("%s: %s: %s", self._node.device, finding.what, finding.do)
        self._logged = {finding.key for finding in findings}
        return findings

    def restore(self, topic: str, payload: bytes, loser: bytes) -> None:
        """Republish the winning document while the topic retains the losing one (empty: no value at all)."""
        if topic not in self._restorers:
            self._restorers[topic] = ManifestRestorer(
                self._others,
                lambda payload: self._publish(topic, payload),
                lambda: self._node.retained_value(topic) or b"",
            )
        self._restorers[topic].restore(payload, loser)

    def stop_restoring(self, topic: str) -> None:
        """Cease to republish a document that no longer wins."""
        if restorer := self._restorers.pop(topic, None):
            restorer.close()

    def close(self) -> None:
        """Cancel all pending publishes."""
        self.conflicts.close()
        for restorer in self._restorers.values():
            restorer.close()

    def _is_stop(self, key: str) -> bool:
        """Return whether a key is that of the swarm's stop, which neither a revocation nor a conflict ends."""
        return self._kind is SETTING and key.rpartition("/")[2] == STOP_SETTING

    def _publish(self, topic: str, payload: bytes) -> None:
        try:
            self._node.publish_nowait(topic, payload)
        except (Refused, PublishForbidden) as error:
            logger.warning("%s: %s was not restored: %s", self._node.device, topic, error)

    def _conflict_problem(self, key: str, conflict: Conflict) -> ProblemFinding:
        kind, loser, winner = self._kind, conflict.loser, conflict.winner
        what = kind.is_overridden.format(
            about=format_key(key), version=loser.version, by=loser.operator or "a program",
            winner=winner.version, winner_by=winner.operator or "a program",
        )  # fmt: skip
        return ProblemFinding(
            "signed", what, "the winner was published at a device that did not have the other one",
            f"run `{kind.command}` again with the one that should apply", NOTE,
            about=f"{kind.name} {key} {loser.sha256[:8]}",
        )  # fmt: skip

    def _on_lost(self, key: str, version: PastVersion) -> None:
        if self._is_stop(key):
            return
        by = version.operator or "a program"
        self._note(
            self._kind.has_lost.format(by=by, version=version.version, about=format_key(key))
        )

    def _others(self) -> int:
        return len(self._world.snapshot().alive(time.monotonic_ns()))

    def _is_revoked(self, serial: int) -> bool:
        return self.trust is not None and self.trust.is_revoked(serial)
