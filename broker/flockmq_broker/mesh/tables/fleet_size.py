"""Decides whether the fleet is large. Only a large fleet trades the quickest ways for less traffic."""

from __future__ import annotations

from flockmq_broker.mesh.limits import FLOODED_DEVICES_MAX


class FleetSize:
    """Whether the fleet is small or large. It is neither at a node without an agent, where nobody counts devices."""

    __slots__ = ("is_large", "is_small")

    def __init__(self) -> None:
        self.is_small = self.is_large = False

    def update(self, devices: int) -> bool:
        """Apply a new count of the devices. Return whether `is_large` has changed."""
        was_large, self.is_large = self.is_large, self.will_be_large(devices)
        self.is_small = not self.is_large
        return self.is_large != was_large

    @staticmethod
    def will_be_large(devices: int) -> bool:
        """Return whether the fleet is large once it has this many devices."""
        return devices > FLOODED_DEVICES_MAX
