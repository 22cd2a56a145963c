"""Folds the consequences of a lost agent into the one problem that names it.

Without its agent, a rover has no pose and no readings, and so its model gives no results. Listed separately, these
problems would advise changing settings that are correct. The device does not know which client publishes which reading,
so time decides: a problem that was listed while the agent still lived has another cause, and stays. So does that of
a model whose settings do not fit it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.core.reports.fields import WorkerStatus

BEFORE_CONSEQUENCES: Final = "; without it, "
_NO_RESULTS: Final = "the model gives no results"
_CONSEQUENCES: Final = {
    ("pose", ""): "the position is unknown",
    ("model", "results"): _NO_RESULTS,
    ("model", "skipped"): _NO_RESULTS,
    ("model", "stopped"): "the model's readings have stopped",
}
"""The problems that missing readings cause, by `kind` and `about`, with their words in the agent's problem."""


class LostAgentFolding:
    """Remembers when each possible consequence appeared, to tell whether a lost agent explains it."""

    def __init__(self) -> None:
        self._listed_from_s: dict[tuple[str, str], float] = {}

    def fold(
        self, findings: Sequence[ProblemFinding], worker: WorkerStatus, now_s: float
    ) -> list[ProblemFinding]:
        """Return a device's own findings without those that a lost agent explains, whose reason then names them."""
        self._listed_from_s = {
            key: self._listed_from_s.get(key, now_s + finding.after_s)
            for finding in findings
            if (key := (finding.kind, finding.about)) in _CONSEQUENCES
            and not (finding.kind == "model" and worker.is_misconfigured)
        }
        findings = [
            finding
            for finding in findings
            if not finding.is_only_a_cause
            or any(self._listed_from_s[key] <= now_s for key in self._explained_by(finding))
        ]
        explained = {key for finding in findings for key in self._explained_by(finding)}
        return [
            self._with_consequences(finding)
            for finding in findings
            if (finding.kind, finding.about) not in explained
        ]

    def _explained_by(self, finding: ProblemFinding) -> list[tuple[str, str]]:
        if finding.explains_s is None:
            return []
        begin_s, end_s = finding.explains_s
        return [key for key, at_s in self._listed_from_s.items() if begin_s <= at_s <= end_s]

    def _with_consequences(self, finding: ProblemFinding) -> ProblemFinding:
        if words := sorted({_CONSEQUENCES[key] for key in self._explained_by(finding)}):
            return finding._replace(why=f"{finding.why}{BEFORE_CONSEQUENCES}{', and '.join(words)}")
        return finding
