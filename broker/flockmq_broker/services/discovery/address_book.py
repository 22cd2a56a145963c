"""The address book: names and addresses of devices that could be dialled, and whether they have answered.

A configured address takes precedence over an address from a seed, which takes precedence over an mDNS announcement. The
other addresses are kept as fallbacks, in case the preferred address is withdrawn or does not answer.

At most KNOWN_MAX devices are kept. When the book is full, the oldest announced device that has never answered is
evicted, so a flood of fake announcements displaces no real device. If all have answered, the new device is refused.
Both cases are counted.

Names must already be validated, and times are monotonic. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.link.link_role import UNKNOWN

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.server.links.link import Neighbour

KNOWN_MAX: Final = 256
"""Enough for several floors of devices on one network. About 500 bytes each; choosing among them takes 0.3 ms."""


class AddressSource(IntEnum):
    """Where an address came from; lower values take precedence."""

    CONFIGURED = 0
    SEED = 1
    MDNS = 2


@dataclass(slots=True)
class KnownDevice:
    """One entry of the address book."""

    neighbour: Neighbour
    source: AddressSource
    known_s: float
    """When the device was first discovered."""
    answered: bool = False
    """Whether there was a link to the device, or it has answered with its name."""
    gone: bool = False
    """Whether the device is no longer announced. It is then removed as soon as there is no link to it."""
    medium: int = UNKNOWN
    """What its last announcement or hello has said."""
    rtt_ms: float | None = None
    measured_s: float | None = None
    """When its round trip was last measured; None: never."""
    away_until_s: float = 0.0
    """The device did not answer, and is not tried again before this time."""
    addresses: dict[AddressSource, Neighbour] = field(default_factory=dict)
    """All addresses of the device, by source; empty once it is `gone`."""


class AddressBook:
    """All known devices.

    Args:
        device: This device's id, which is never in the book.
    """

    def __init__(self, device: str) -> None:
        self._device = device
        self._entries: dict[str, KnownDevice] = {}
        self.evicted = 0
        """Number of devices that were evicted without ever having answered."""
        self.refused = 0
        """Number of devices that were refused because the book was full."""

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[KnownDevice]:
        return iter(list(self._entries.values()))

    def get(self, name: str) -> KnownDevice | None:
        """Return what is known of a device."""
        return self._entries.get(name)

    def add(self, neighbour: Neighbour, source: AddressSource, now_s: float) -> KnownDevice | None:
        """Add an address. Returns the entry if the device is new, is back, or has another address now."""
        name = neighbour.name
        if name == self._device:
            return None
        known_entry = self._entries.get(name)
        if known_entry is not None:
            if known_entry.addresses.get(source) == neighbour:
                return None
            known_entry.addresses[source] = neighbour
            return known_entry if _use_best(known_entry) else None
        if len(self._entries) >= KNOWN_MAX and not self._evict():
            self.refused += 1
            return None
        self._entries[name] = entry = KnownDevice(neighbour, source, now_s)
        entry.addresses[source] = neighbour
        return entry

    def withdraw(self, name: str, source: AddressSource) -> None:
        """Remove an address, because the device is no longer announced or another device answers there.

        A device without any address left is marked as `gone`.
        """
        entry = self._entries.get(name)
        if entry is None:
            return
        entry.addresses.pop(source, None)
        if entry.addresses:
            _use_best(entry)
        else:
            entry.gone = True

    def distrust(self, name: str, source: AddressSource) -> None:
        """Remove an address at which nothing answers, unless it is the only one."""
        entry = self._entries.get(name)
        if entry is not None and entry.addresses.keys() - {source}:
            self.withdraw(name, source)

    def try_another(self, entry: KnownDevice) -> None:
        """Switch to the device's next address, if it has several, because the current address does not answer."""
        sources = sorted(entry.addresses)
        if len(sources) > 1:
            entry.source = sources[(sources.index(entry.source) + 1) % len(sources)]
            entry.neighbour = entry.addresses[entry.source]

    def remove(self, name: str) -> None:
        """Remove a device."""
        self._entries.pop(name, None)

    def _evict(self) -> bool:
        for name, entry in self._entries.items():
            if entry.source is AddressSource.MDNS and not entry.answered:
                del self._entries[name]
                self.evicted += 1
                return True
        return False


def _use_best(entry: KnownDevice) -> bool:
    """Use the address from the best source. Return whether the address changed, or the device was `gone`."""
    source = min(entry.addresses)
    neighbour = entry.addresses[source]
    has_changed = entry.gone or entry.neighbour != neighbour
    entry.neighbour, entry.source, entry.gone = neighbour, source, False
    if has_changed:
        entry.away_until_s = 0.0
    return has_changed
