"""Finds this device's `set`s of counters that have lost to older ones because its clock lagged.

The mesh does this for retained values (`mesh/retained/early_writes.py`), but the date of a `set` stands in its payload.
The winning reset shows by its marks whether it had seen this device's. If not, the node decides which is the later one.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.limits import CONTRIBUTIONS_MAX
from flockmq_agent.world.kinds.counters import newest_setter
from flockmq_broker.api.node import MS, predates_boot, wall_ms_of
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.world.crdt.contributions import Contribution
    from flockmq_agent.world.crdt.resets import Reset
    from flockmq_broker.api.node import BrokerNode


class EarlyResets:
    """The last `set` of each counter under a clock that may lag."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._written_ns: dict[str, int | None] = {}
        """By counter id: the monotonic time of this process's last `set`; None if that needs no defence."""

    def note(self, counter: str, clock: int) -> None:
        """Record a `set` that is dated `clock`. One with the date 0 is meant to lose."""
        written_ns = None
        if clock and self._node.clock_state.may_lag:
            age_ms = wall_ms_of(self._node.clock()) - wall_ms_of(clock)
            written_ns = time.monotonic_ns() - age_ms * MS
            if age_ms > 0 and predates_boot(written_ns // MS):
                written_ns = None
        store_newest(self._written_ns, counter, written_ns, CONTRIBUTIONS_MAX)

    def redated(self, counter: str, contributions: Mapping[str, Contribution]) -> Reset | None:
        """Return this device's reset with its corrected date, if an older one has won; otherwise None."""
        node = self._node
        if (own := contributions.get(node.device)) is None or (reset := own.reset) is None:
            return None
        written_ns = self._written_ns.get(counter, node.clock_state.written_ns(reset.clock))
        setter = newest_setter(contributions)
        winner = contributions[setter].reset
        if written_ns is None or setter == node.device or winner is None:
            return None
        # A `set` always changes its start's sums, so only a reset that has seen it has marks that reach as far.
        marks = [mark for mark in reset.seen if mark.device == node.device]
        last = max(marks, key=lambda mark: (mark.last, mark.first), default=None)
        has_seen = last is not None and any(mark.includes(last) for mark in winner.seen)
        if not has_seen and (clock := node.clock_state.redate(written_ns, setter, winner.clock)):
            return reset._replace(clock=clock)
        self.note(counter, 0)
        return None
