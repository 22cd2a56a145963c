"""Checks that retained values and deletions converge, and that no device returns to an older value.

A value that a device publishes must replace the value that it holds. When a core of devices is healed, the greatest
version that any of them holds must win on each topic. If a map has evicted entries, the maps must only agree.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.checkers.checker import Checker
from sim.watcher import CrashKind

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent, MeshChanges
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from sim.checkers.evictions import EvictionWatcher
    from sim.network import Network
    from sim.watcher import PublishedMessage

__all__ = ["RetainedChecker"]

Version = tuple[int, int, str]


class RetainedChecker(Checker):
    """Checks the retained map."""

    guarantee = "retained values and deletions converge"

    def __init__(self, network: Network, evictions: EvictionWatcher) -> None:
        super().__init__()
        self._network = network
        self._evictions = evictions
        self._seen: dict[str, dict[str, Version]] = {}
        self._expected: dict[str, RetainedEntry] = {}

    def published(self, now_ns: int, message: PublishedMessage) -> None:
        """Check that a new value replaced the old one, whatever the clocks show."""
        if message.retained:
            held = self._network.devices[message.origin].running.retained.get(message.topic)
            if held is not None and held.rank == message.rank and held.clock != message.clock:
                text = f"{message.topic} at {message.clock} did not replace {held[:3]}"
                self.violated(now_ns, message.origin, text)

    def booted(self, now_ns: int, device: str) -> None:
        """Start tracking a device."""
        self._seen.setdefault(device, {})

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Forget the versions seen by a device that lost stored state."""
        if how is not CrashKind.KILLED:
            self._seen[device] = {}

    def committed(self, now_ns: int, device: str, changes: MeshChanges) -> None:
        """Forget the versions of evicted entries."""
        for topic, entry in changes.retained.items():
            if entry is None:
                self._seen[device].pop(topic, None)

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Check that each delivered value is newer than the one before it."""
        seen = self._seen[device]
        for row in event.messages:
            if not row.retained:
                continue
            version = (row.rank, row.clock, event.origin)
            before = seen.get(row.topic, (0, 0, ""))
            back = version < before or (version == before and not event.rebuild)
            if back and device not in self._evictions.devices:
                text = f"{row.topic} went from {before} to {version}"
                self.violated(now_ns, device, text)
            seen[row.topic] = version

    def expect(self, core: list[str]) -> None:
        """Record the values that must win, which are the greatest that these devices hold now."""
        self._expected = {}
        for name in core:
            for topic, entry in self._network.devices[name].running.retained.items():
                best = self._expected.get(topic)
                if best is None or best[:3] < entry[:3]:
                    self._expected[topic] = entry

    def differing(self, core: list[str]) -> list[str]:
        """Return the devices whose values or versions differ from the first device's."""
        first, *others = [self._values(name) for name in core]
        return [name for name, held in zip(core[1:], others, strict=True) if held != first]

    def _values(self, device: str) -> dict[str, RetainedEntry]:
        """Return the entries of a device, without tombstones."""
        retained = self._network.devices[device].running.retained
        return {topic: entry for topic, entry in retained.items() if entry.payload}

    def finish(self, core: list[str]) -> None:
        """Check a core of devices that had time to converge."""
        now_ns = self._network.now_ns
        for name in self.differing(core):
            self.violated(now_ns, name, f"values differ from those of {core[0]}")
        if not self._evictions.devices.isdisjoint(core):
            return
        for name in core:
            held = dict(self._network.devices[name].running.retained.items())
            for topic, best in self._expected.items():
                entry = held.get(topic)
                if best.payload and (entry is None or entry[:3] < best[:3]):
                    self.violated(now_ns, name, f"{topic} lost its newest value {best[:3]}")
                if (
                    not best.payload
                    and entry is not None
                    and entry.payload
                    and entry[:3] < best[:3]
                ):
                    self.violated(
                        now_ns, name, f"{topic} was deleted at {best[:3]} and has returned"
                    )
