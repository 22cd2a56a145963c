"""Subscriptions that match no topic twice; no I/O.

Many brokers send a message once for each subscription that matches it. Readings have nothing that tells a copy from the
next one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["without_overlaps"]


def without_overlaps(filters: Iterable[str]) -> set[str]:
    """Return filters that match all topics that these match, perhaps more, and none of them twice."""
    found: set[tuple[str, ...]] = set()
    for each in filters:
        joined = tuple(each.split("/"))
        while other := next((known for known in found if _overlap(known, joined)), None):
            found.remove(other)
            joined = _join(other, joined)
        found.add(joined)
    return {"/".join(levels) for levels in found}


def _overlap(first: tuple[str, ...], second: tuple[str, ...]) -> bool:
    """Return whether a topic may match both filters, given by their levels."""
    for a, b in zip(first, second, strict=False):
        if a != b:
            if "#" in {a, b}:
                return True
            if "+" not in {a, b}:
                return False
    rest = first[len(second) :] or second[len(first) :]
    return rest in {(), ("#",)}  # `a/#` matches `a`, too


def _join(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """Return the levels of a filter that matches what either of two overlapping filters matches."""
    levels: list[str] = []
    for a, b in zip(first, second, strict=False):
        if "#" in {a, b}:
            return (*levels, "#")
        levels.append(a if a == b else "+")
    return tuple(levels) if len(first) == len(second) else (*levels, "#")
