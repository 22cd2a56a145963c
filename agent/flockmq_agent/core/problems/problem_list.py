"""Deduplicates, debounces and ranks findings into the problem list that answers "is everything fine?".

A device checks once a second, so it knows since when each problem has existed, and can leave out transient ones. An
event, such as a refused login, stays listed for some minutes after its last occurrence.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.problem import FOR_S_MAX, LEVELS, TEXT_CHARACTERS_MAX, Problem
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Iterable

_Key = tuple[str, str, str]

PROBLEMS_MAX: Final = 100
"""Maximum length of the list, which is more than anybody reads. The worst problems are kept."""
ALIKE_MAX: Final = 8
"""Number of problems of one kind, or alerts of one rule, beyond which they are dropped first. An estimate."""
RECENT_S: Final = 300.0
"""How long an event stays listed after its last occurrence. The value is an estimate, not measured."""

LOST_TOGETHER: Final = 4
"""Number of lost devices from which they are merged into one problem, because the network may be partitioned."""
NAMED_MAX: Final = 8
"""Maximum number of devices that a merged problem names."""


class _ProblemHistory(NamedTuple):
    """The history of one problem."""

    since_s: float
    times: int = 0
    rose_s: float = 0.0
    """When `times` last rose."""


class ProblemList:
    """Tracks since when each problem has existed."""

    def __init__(self) -> None:
        self._histories: dict[_Key, _ProblemHistory] = {}

    def update(self, findings: Iterable[ProblemFinding], now_s: float) -> tuple[Problem, ...]:
        """Record the current findings and return the problems to list, worst first.

        Args:
            findings: The current findings. Of two with the same key the first is used, with the reason of the second
                if it has none.
            now_s: Monotonic time.
        """
        merged: dict[_Key, ProblemFinding] = {}
        for finding in findings:
            first = merged.setdefault(finding.key, finding)
            if not first.why and finding.why:
                merged[finding.key] = first._replace(why=finding.why)
        before, self._histories = self._histories, {}
        problems = []
        for key, finding in _with_split(merged).items():
            history = _updated_history(finding, before.get(key), now_s)
            self._histories[key] = history
            if finding.times and now_s - history.rose_s >= RECENT_S:
                continue
            if now_s - history.since_s >= finding.after_s:
                problems.append(problem_of(finding, now_s - history.since_s))
        return _worst(_merge_lost_devices(problems))


def problem_of(finding: ProblemFinding, for_s: float = 0.0) -> Problem:
    """Convert a finding to its published form, with bounded fields."""
    return Problem(
        finding.kind[:32], finding.what[:TEXT_CHARACTERS_MAX], finding.level, finding.device,
        finding.about[:TEXT_CHARACTERS_MAX], finding.why[:TEXT_CHARACTERS_MAX],
        finding.do[:TEXT_CHARACTERS_MAX], max(0, int(min(for_s, FOR_S_MAX))),
    )  # fmt: skip


def _worst(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Truncate and sort the list. A burst of one kind, as from passing phones, displaces no other problem."""
    counted: Counter[tuple[str, str]] = Counter()
    placed = []
    for problem in sorted(problems, key=_rank):
        alike = problem.kind, problem.about.partition("/")[0] if problem.kind == "alert" else ""
        counted[alike] += 1
        placed.append((counted[alike] > ALIKE_MAX, problem))
    selection = sorted(placed, key=lambda pair: pair[0])[:PROBLEMS_MAX]
    return tuple(sorted((problem for _, problem in selection), key=_rank))


def _with_split(findings: dict[_Key, ProblemFinding]) -> dict[_Key, ProblemFinding]:
    """Replace the findings of devices that fell silent together with one, which comes first since it explains others.

    From one side, a split network looks the same as devices that fail at the same moment, and the finding says so.
    """
    cut_off = [finding for finding in findings.values() if finding.is_cut_off]
    if not cut_off:
        return findings
    split = ProblemFinding(
        "split", f"the network seems split: {len(cut_off)} devices are out of reach",
        f"these devices stopped responding at the same time: {_named(finding.device for finding in cut_off)}",
        "check the network between them and the others; if it works, they or a device that links them have failed",
        for_s=max(finding.for_s for finding in cut_off),
    )  # fmt: skip
    return {split.key: split} | {
        key: finding for key, finding in findings.items() if not finding.is_cut_off
    }


def _named(devices: Iterable[str]) -> str:
    names = sorted(devices)
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return f"{', '.join(names[:NAMED_MAX])}{more}"


def _merge_lost_devices(problems: list[Problem]) -> list[Problem]:
    """Replace the problems of many lost devices with a single problem."""
    lost = [problem for problem in problems if problem.kind == "device"]
    if len(lost) < LOST_TOGETHER:
        return problems
    finding = ProblemFinding(
        "devices", f"{len(lost)} devices are lost", _named(problem.device for problem in lost),
        "check the network first: it may be split",
    )  # fmt: skip
    since_s = sorted((problem.for_s for problem in lost), reverse=True)[LOST_TOGETHER - 1]
    others = [problem for problem in problems if problem.kind != "device"]
    others.insert(problems.index(lost[0]), problem_of(finding, since_s))
    return others


def _updated_history(
    finding: ProblemFinding, history: _ProblemHistory | None, now_s: float
) -> _ProblemHistory:
    """Return the history of a problem, updated with a new finding."""
    if history is None:
        return _ProblemHistory(now_s - finding.for_s, finding.times, now_s)
    if finding.times <= history.times:
        return history
    is_over = now_s - history.rose_s >= RECENT_S
    return _ProblemHistory(now_s if is_over else history.since_s, finding.times, now_s)


def _rank(problem: Problem) -> int:
    return LEVELS.index(problem.level) if problem.level in LEVELS else len(LEVELS)
