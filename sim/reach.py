"""Reachability: finds the connected component of a device."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sim.network import Network

__all__ = ["connected_devices"]


def connected_devices(network: Network, name: str) -> list[str]:
    """Return the connected component of a device, over links that both sides consider up."""
    neighbours: dict[str, list[str]] = {}
    for a, b in network.up:
        neighbours.setdefault(a, []).append(b)
        neighbours.setdefault(b, []).append(a)
    component = [name]
    seen = {name}
    for each in component:
        for other in neighbours.get(each, []):
            if other not in seen:
                seen.add(other)
                component.append(other)
    return component
