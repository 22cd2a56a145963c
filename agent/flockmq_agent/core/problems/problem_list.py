"""The list of problems that answers "is everything fine?", for all who ask: the worst first.

A device looks once a second. So it knows since when there is each problem, and leaves out what passes by itself. An
event, such as a refused login, is a problem for some minutes after it has happened last.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.problem import FOR_S_MAX, LEVELS, TEXT_CHARACTERS_MAX, Problem
from flockmq_agent.core.problems.finding import Found

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["ProblemList", "problem_of"]

PROBLEMS_MAX: Final = 100
"""More than anybody reads. The worst are kept."""
ALIKE_MAX: Final = 8
"""Further problems of one kind, or alerts of one rule, give way to all others. Guess."""
RECENT_S: Final = 300.0
"""For how long an event is a problem after it has happened last. Guess."""

LOST_TOGETHER: Final = 4
"""From so many lost devices on they are one problem: the network may be split."""
NAMED_MAX: Final = 8
"""Devices that such a problem names."""


class _Known(NamedTuple):
    """What is remembered of a problem."""

    since_s: float
    times: int = 0
    rose_s: float = 0.0
    """When the count has last risen."""


class ProblemList:
    """Remembers since when there are problems."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str, str], _Known] = {}

    def look(self, found: Iterable[Found], now_s: float) -> tuple[Problem, ...]:
        """Return the problems that count now, the worst first.

        Args:
            found: What there is. Of two about the same, the first counts, with the reason of the other if it has none.
            now_s: Monotonic time.
        """
        merged: dict[tuple[str, str, str], Found] = {}
        for each in found:
            first = merged.setdefault(each.key, each)
            if not first.why and each.why:
                merged[each.key] = first._replace(why=each.why)
        before, self._known = self._known, {}
        problems = []
        for key, each in merged.items():
            known = _now(each, before.get(key), now_s)
            self._known[key] = known
            if each.times and now_s - known.rose_s >= RECENT_S:
                continue
            if now_s - known.since_s >= each.after_s:
                problems.append(problem_of(each, now_s - known.since_s))
        return _worst(_with_lost_together(problems))


def problem_of(found: Found, for_s: float = 0.0) -> Problem:
    """Return a problem as others get it."""
    return Problem(
        found.kind[:32], found.what[:TEXT_CHARACTERS_MAX], found.level, found.device,
        found.about[:TEXT_CHARACTERS_MAX], found.why[:TEXT_CHARACTERS_MAX],
        found.do[:TEXT_CHARACTERS_MAX], max(0, int(min(for_s, FOR_S_MAX))),
    )  # fmt: skip


def _worst(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Return those that fit, the worst first. Many of one kind, as about passing phones, keep out no other."""
    counted: Counter[tuple[str, str]] = Counter()
    placed = []
    for each in sorted(problems, key=_rank):
        alike = each.kind, each.about.partition("/")[0] if each.kind == "alert" else ""
        counted[alike] += 1
        placed.append((counted[alike] > ALIKE_MAX, each))
    kept = sorted(placed, key=lambda pair: pair[0])[:PROBLEMS_MAX]
    return tuple(sorted((each for _, each in kept), key=_rank))


def _with_lost_together(problems: list[Problem]) -> list[Problem]:
    """Return the problems with a single one in place of many lost devices."""
    lost = [each for each in problems if each.kind == "device"]
    if len(lost) < LOST_TOGETHER:
        return problems
    names = sorted(each.device for each in lost)
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    found = Found(
        "devices", f"{len(names)} devices are lost", f"{', '.join(names[:NAMED_MAX])}{more}",
        "check the network first: it may be split",
    )  # fmt: skip
    since_s = sorted((each.for_s for each in lost), reverse=True)[LOST_TOGETHER - 1]
    others = [each for each in problems if each.kind != "device"]
    others.insert(problems.index(lost[0]), problem_of(found, since_s))
    return others


def _now(found: Found, known: _Known | None, now_s: float) -> _Known:
    """Return what to remember of a problem."""
    if known is None:
        return _Known(now_s - found.for_s, found.times, now_s)
    if found.times <= known.times:
        return known
    is_over = now_s - known.rose_s >= RECENT_S
    return _Known(now_s if is_over else known.since_s, found.times, now_s)


def _rank(problem: Problem) -> int:
    return LEVELS.index(problem.level) if problem.level in LEVELS else len(LEVELS)
