"""Decides which of the devices that have a rule acts on it.

The first live device by name is active, and the others stand by. Each device works that out from the heartbeats and
resources in its world, so the election needs no messages. A rule about the object that is nearest to a device, or with
`{device}` in its path, has no standby: each device acts on its own value. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.rules.rule import Rule
    from flockmq.features.rules.timeline import Timeline
    from flockmq_agent.world.snapshot import Snapshot

_S: Final = 1_000_000_000
UNKNOWN_NS: Final = 30 * _S
"""How long a live device is assumed to have every rule while its resources message has not arrived."""


class Election:
    """The rules for which this device is active. It takes over from a lost device after `takeover_ns`."""

    def __init__(
        self, device: str, rules: Mapping[str, Rule], time: Timeline, takeover_ns: int
    ) -> None:
        self._device = device
        self._rules = rules
        self._time = time
        self._takeover_ns = takeover_ns
        self._first_ns: dict[str, int] = {}
        """By rule: since when this device has been the first live device with that rule."""
        self._unknown_ns: dict[str, int] = {}
        """By live device: since when its list of rules has been unknown."""

    def elect(self, world: Snapshot, now_ns: int) -> None:
        """Find the rules for which this device is the first live device by name."""
        taken: set[str] = set()
        unknown: dict[str, int] = {}
        for device in world.alive(now_ns):
            if device >= self._device:
                break
            peer, resources = world.peers[device], world.resources.get(device)
            self._time.add_deadline(peer.heard_ns + peer.patience_ns * world.patience_factor)
            if resources is not None:
                taken.update(resources.message.rules)
            else:
                unknown[device] = self._unknown_ns.get(device, now_ns)
                if not self._time.has_come(unknown[device] + UNKNOWN_NS):
                    taken.update(self._rules)
        self._unknown_ns = unknown
        for name, rule in self._rules.items():
            if name in taken and not rule.is_relative:
                self._first_ns.pop(name, None)
            else:
                self._time.add_deadline(self._first_ns.setdefault(name, now_ns) + self._takeover_ns)

    def acts(self, rule: str) -> bool:
        """Return whether this device is the active device for a rule."""
        first_ns = self._first_ns.get(rule)
        return (
            first_ns is not None
            and self._time.now_ns - first_ns >= self._takeover_ns
            and self._time.now_ns - self._time.listening_ns >= self._time.wait_ns
        )

    def runs(self, device: str, rule: str, world: Snapshot) -> bool:
        """Return whether another device is alive and has a rule of this name."""
        resources = world.resources.get(device)
        has_rule = resources is not None and rule in resources.message.rules
        return has_rule and device != self._device and world.is_up(device, self._time.now_ns)
