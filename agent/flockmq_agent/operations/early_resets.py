"""Finds this device's `set`s of counters that may have lost to older ones because its clock lagged.

The mesh does this for retained values (`mesh/retained/early_writes.py`), but the date of a `set` stands in its payload.
The winning reset shows by its marks whether it had seen this device's. If not, the mesh's contacts with its device may
still show that it is the later one. Nothing here is stored.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.contract.limits import CONTRIBUTIONS_MAX
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.kinds.counters import newest_setter
from flockmq_broker.api.node import MS, is_step, wall_ms_of
from flockmq_broker.api.runtime import get_logger, store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.world.crdt.contributions import Contribution
    from flockmq_agent.world.crdt.resets import Mark
    from flockmq_broker.api.node import BrokerNode

logger = get_logger(__name__)


class _Reset(NamedTuple):
    total: int
    written_ms: int
    """On the monotonic clock."""
    mark: Mark
    """This start's sums just after the `set`, which always changes them."""


class EarlyResets:
    """The last `set` of each counter under a clock that may lag.

    Args:
        node: The device's node.
        contributions: Returns the contributions to the counter with an id, by device.
    """

    def __init__(
        self, node: BrokerNode, contributions: Callable[[str], Mapping[str, Contribution]]
    ) -> None:
        self._node, self._contributions = node, contributions
        self._resets: dict[str, _Reset] = {}
        self.lost: set[str] = set()
        """The names of the counters whose `set` may have lost, and that nobody has set since."""

    def note(self, name: str, total: int, clock: int, mark: Mark) -> None:
        """Record an agent's `set`, which is dated `clock`."""
        self._resets.pop(name, None)
        if self._node.clock_may_lag:
            reset = _Reset(total, wall_ms_of(clock) - self._offset_ms(), mark)
            store_newest(self._resets, name, reset, CONTRIBUTIONS_MAX)

    def review(self) -> None:
        """Update `lost`, and log the new losses."""
        lost = {name for name, own in self._resets.items() if self._may_have_lost(name, own)}
        for name in sorted(lost - self.lost):
            logger.warning(
                "%s: an older write may have replaced the total %d of the counter %s, because this device's clock was "
                "behind",
                self._node.device,
                self._resets[name].total,
                name,
            )
        self.lost = lost

    def _may_have_lost(self, name: str, own: _Reset) -> bool:
        contributions = self._contributions(id_for(name))
        setter = newest_setter(contributions)
        if setter in {"", self._node.device} or (winner := contributions[setter].reset) is None:
            return False
        return (
            winner.total != own.total
            and is_step(own.written_ms + self._offset_ms() - wall_ms_of(winner.clock))
            and not any(mark.includes(own.mark) for mark in winner.seen)
            and not self._node.has_issued_since(setter, winner.clock, own.written_ms * MS)
        )

    def _offset_ms(self) -> int:
        return wall_ms_of(self._node.clock()) - time.monotonic_ns() // MS
