"""Decides which additions and resets a counter's `set` replaces.

Normally these are all that its device has. A `set` that has waited replaces only the earlier ones (`acceptance.py`).
But a contribution has just one sum for each start of its device, so a start that has counted both before and after the
acceptance cannot be split. After a brief wait the whole sum is replaced, since `set 0` must remove yesterday's count.
After a long one, only the part that the device had seen is. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.operations.acceptance import Acceptance, SeenWrites
from flockmq_agent.world.crdt.contributions import Contribution

if TYPE_CHECKING:
    from collections.abc import Mapping


def all_writes(contributions: Mapping[str, Contribution], setter: str) -> SeenWrites:
    """Return all resets among a counter's contributions, and the additions of all devices except `setter`."""
    resets = {
        device: contribution.reset.clock
        for device, contribution in contributions.items()
        if contribution.reset
    }
    marks = (
        mark
        for device, contribution in contributions.items()
        for mark in contribution.marks(device, 1)
    )
    return SeenWrites(resets, tuple(mark for mark in marks if mark.device != setter))


def earlier_writes(
    contributions: Mapping[str, Contribution],
    stamps: Mapping[str, int],
    setter: str,
    accepted: Acceptance,
) -> SeenWrites:
    """Return the part of `all_writes` that a waiting `set` replaces.

    `stamps` says when each contribution last changed.
    """
    all_resets = all_writes(contributions, setter).versions
    resets = {
        device: clock
        for device, clock in all_resets.items()
        if device == setter or accepted.seen.includes(device, clock) or accepted.follows(clock)
    }
    # A later `set` has replaced the old count itself, and the additions after that `set` must stay.
    has_lost = resets != all_resets
    marks = list(accepted.seen.additions)
    for device, contribution in contributions.items():
        if device == setter:
            continue
        if accepted.follows(stamps[device]):
            marks += contribution.marks(device, 1)
            continue
        earlier = _begun_before(contribution, accepted).marks(device, 1)
        if earlier and (has_lost or not accepted.is_recent):
            earlier.pop()  # the last of these starts may have counted since
            accepted.is_in_doubt |= not has_lost
        marks += earlier
    return SeenWrites(resets, tuple(marks))


def _begun_before(contribution: Contribution, accepted: Acceptance) -> Contribution:
    """Return a contribution without the starts that began to count after the acceptance. A start's id is that time."""
    if not accepted.follows(contribution.folded_from):
        return Contribution()
    starts = {start: sums for start, sums in contribution.starts.items() if accepted.follows(start)}
    return Contribution(
        contribution.folded_until, contribution.folded, starts, contribution.folded_from
    )
