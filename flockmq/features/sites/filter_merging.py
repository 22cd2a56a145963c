"""Merges overlapping MQTT topic filters, so that no topic matches two subscriptions.

Many brokers send a message once for each matching subscription, and a duplicate reading cannot be distinguished from
the next reading. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.api.mqtt import levels_overlap

if TYPE_CHECKING:
    from collections.abc import Iterable


def merge_overlapping(filters: Iterable[str]) -> set[str]:
    """Return non-overlapping filters that match at least all the topics that `filters` match."""
    merged: set[tuple[str, ...]] = set()
    for topic_filter in filters:
        joined = tuple(topic_filter.split("/"))
        while other := next((levels for levels in merged if levels_overlap(levels, joined)), None):
            merged.remove(other)
            joined = _merge(other, joined)
        merged.add(joined)
    return {"/".join(levels) for levels in merged}


def _merge(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """Merge two overlapping filters into one that matches the topics of both. Filters are given as levels."""
    levels: list[str] = []
    for a, b in zip(first, second, strict=False):
        if "#" in {a, b}:
            return (*levels, "#")
        levels.append(a if a == b else "+")
    return tuple(levels) if len(first) == len(second) else (*levels, "#")
