"""Records which devices have evicted retained entries, and may therefore receive those or older values again."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.watcher import Watcher

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges
    from sim.network import Network

__all__ = ["EvictionWatcher"]


class EvictionWatcher(Watcher):
    """Collects the devices that evicted anything, so that other checkers can make exceptions."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.devices: set[str] = set()

    def committed(self, now_ns: int, device: str, changes: MeshChanges) -> None:
        """Add a device once its map has evicted something."""
        mesh = self._network.devices[device].running
        if changes.retained and mesh._state.counters["retained_evicted"]:
            self.devices.add(device)
