"""Unicast routes by reverse path forwarding: a device is reached through the neighbours that deliver its bundles.

Source: Dalal and Metcalfe, "Reverse path forwarding of broadcast packets" (1978). Routes are dropped after an error
message, as in AODV.

A neighbour is reached directly. For another device, the first next hop is the neighbour that delivered its last new
bundle. The second is one that delivered a duplicate, or was first before. Links are assumed to work in both directions.
If a neighbour reports that it has no route, it is removed, and learned again from the device's next bundle.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import ROUTES_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer


class Routes:
    """The next hops for each device, at most two."""

    __slots__ = ("_peers", "hops", "new")

    def __init__(self, peers: dict[str, Peer]) -> None:
        self._peers = peers
        self.hops: dict[str, tuple[str, ...]] = {}
        """By device: the neighbours that deliver its bundles, the fastest first."""
        self.new: dict[str, None] = {}
        """Devices that have become reachable since the last call of `take_new_routes`."""

    def __len__(self) -> int:
        return len(self.hops)

    def note_first(self, device: str, next_hop: str) -> None:
        """Make a neighbour the first next hop, since it was the first to deliver a device's bundle."""
        hops = self.hops.get(device)
        if hops is None:
            self._add(device, next_hop)
        else:
            self.hops[device] = (next_hop, hops[0])

    def note_duplicate(self, device: str, next_hop: str) -> None:
        """Record a neighbour that delivered a duplicate of a device's bundle."""
        hops = self.hops.get(device)
        if hops is None:
            self._add(device, next_hop)
        elif next_hop not in hops:
            self.hops[device] = (hops[0], next_hop)

    def next_hops(self, device: str, exclude: str = "") -> list[str]:
        """Return the next hops for a device, best first, without `exclude` and stalled neighbours."""
        candidates = (device, *self.hops.get(device, ()))
        return [
            name
            for name in dict.fromkeys(candidates)
            if name != exclude
            and (peer := self._peers.get(name)) is not None
            and peer.accepts_bundles
        ]

    def add_neighbour(self, name: str) -> None:
        """Record that a neighbour can be reached directly."""
        self.new[name] = None

    def take_new_routes(self) -> list[str]:
        """Return the devices that have become reachable since the last call."""
        if not self.new:
            return []
        new, self.new = list(self.new), {}
        return new

    def drop(self, device: str, next_hop: str) -> None:
        """Remove a next hop, because the neighbour has no route to the device."""
        hops = tuple(name for name in self.hops.get(device, ()) if name != next_hop)
        if hops:
            self.hops[device] = hops
        else:
            self.hops.pop(device, None)

    def forget(self, device: str) -> None:
        """Remove the routes to a device."""
        self.hops.pop(device, None)

    def forget_peer(self, name: str) -> None:
        """Remove the routes through a lost neighbour."""
        for device in [device for device, hops in self.hops.items() if name in hops]:
            self.drop(device, name)

    def _add(self, device: str, next_hop: str) -> None:
        if len(self.hops) >= ROUTES_MAX:
            del self.hops[next(iter(self.hops))]
        self.hops[device] = (next_hop,)
        self.new[device] = None
