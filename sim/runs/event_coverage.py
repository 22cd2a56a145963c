"""Coverage check: events that must occur at least once in a sweep, or else the sweep has tested too little.

The counters are those of the meshes, summed over all devices and boots.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from sim.watcher import CrashKind, Watcher

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Gap
    from sim.network import Network

__all__ = ["MUST_HAPPEN", "CoverageWatcher"]

MUST_HAPPEN: Final = (
    "conflated",
    "died: disk",
    "died: killed",
    "died: power",
    "dropped",
    "expired",
    "gaps",
    "grafts",
    "incarnation_raised",
    "prunes",
    "rebuilt",
    "reconciled",
    "refused",
    "restamped",
    "spares_used",
    "superseded",
    "suspended",
    "unicast_acked",
    "wants",
)


class CoverageWatcher(Watcher):
    """Sums up the counters of a run, before each crash and at the end."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._network: Network | None = None

    def watch(self, network: Network) -> None:
        """Set the network whose counters are summed."""
        self._network = network

    def dying(self, device: str) -> None:
        """Add a device's counters before they are lost."""
        assert self._network is not None
        mesh = self._network.devices[device].mesh
        if mesh is None:
            return
        statistics = mesh.statistics()
        self.counts.update(statistics.counters)
        for peer in statistics.peers:
            self.counts["conflated"] += peer.conflated
            self.counts["dropped"] += peer.dropped

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Count crashes by kind."""
        self.counts[f"died: {how}"] += 1

    def lost(self, now_ns: int, device: str, gap: Gap) -> None:
        """Count reported gaps."""
        self.counts["gaps reported"] += 1

    def finish(self) -> None:
        """Add the counters of all devices."""
        assert self._network is not None
        for name in self._network.devices:
            self.dying(name)
