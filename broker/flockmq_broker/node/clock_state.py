"""Tells how far a node's clock can be trusted, and orders writes that were made while it lagged."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.state_machine import Mesh


class ClockState:
    """What the mesh knows about this device's wall clock."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    @property
    def may_lag(self) -> bool:
        """Whether the clock may have stood still while the machine was off, and has not been set since."""
        return self._mesh.clock_may_lag

    @property
    def is_synchronised(self) -> bool:
        """Whether the clock has the true time, as from NTP."""
        return self._mesh.clock_is_synchronised

    def neighbour_lags_ms(self, within_ms: int) -> set[int]:
        """Return how far the clocks of the neighbours that have linked in the last `within_ms` were behind this one."""
        return self._mesh.neighbour_lags_ms(time.monotonic_ns(), within_ms)

    def redate(self, written_ns: int, origin: str, rival: int) -> int:
        """Return the stamp with which a write under a lagging clock beats another device's; 0 if that one is later.

        `written_ns` is the monotonic time of the write. The caller publishes it again with the new stamp.
        """
        if not self._mesh.write_order.is_later(written_ns, origin, rival):
            return 0
        return self._mesh.redate(written_ns, rival, time.monotonic_ns())

    def written_ns(self, stamp: int) -> int | None:
        """Return when an earlier process of this boot has issued a stamp under a lagging clock; None if none has."""
        return self._mesh.write_order.written_ns(stamp)
