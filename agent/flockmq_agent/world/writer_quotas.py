"""Bounds the memory that the messages of one device take in a world, for each class of topics.

Every device keeps the newest value of each topic, so one device's program could fill the memory of all others. A value
can take 30 times as much as its payload when it is decoded, so what it takes is estimated from the JSON. Most payloads
are small, and count as one size without a look at them.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from flockmq_agent.contract.messages import CLASSES

__all__ = ["ROOMS", "Room", "Writers"]

KIB: Final = 1024


class Room(NamedTuple):
    """What the messages of one class and one device may take."""

    bytes_max: int
    is_free: bool = False
    """Whether their fields are free, so that the decoded value can be much larger than the payload."""
    has_tables: bool = False
    """Whether only long payloads can have so many values."""

    @property
    def small_bytes(self) -> int:
        """Payloads up to this length count as `small_cost`, without a look at them."""
        return 256 if self.is_free else 512

    @property
    def small_cost(self) -> int:
        """What a small payload takes at most, with its topic and its places in all tables (measured)."""
        return 8 * KIB if self.is_free else 2 * KIB

    def cost(self, payload: bytes) -> int:
        """Return what a payload takes at most, with its decoded value."""
        size = len(payload)
        if size <= self.small_bytes:
            return self.small_cost
        if not (self.is_free or self.has_tables):
            return size + 2 * KIB
        count = payload.count  # the weights are those of CPython 3.11
        objects = 240 * count(b"{") + 64 * count(b"[") + 28 * count(b'"') + 32 * count(b",")
        return 2 * size + objects + 2 * KIB  # texts are copied


ROOMS: Final = {
    name: Room(row.room_kib * KIB, row.is_free, has_tables=name in {"count", "model-status"})
    for name, row in CLASSES.items()
}
NAMED_MAX: Final = 32
"""Devices that are counted by name; a person does not read more. Guess."""
LEFT_SHARE: Final = 8
"""If there is no room, one part in this number is freed, so that a flood causes little work."""


class Writers:
    """Knows which device's messages take how much."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, str], dict[str, int]] = {}
        """By device and class: what each topic takes."""
        self._sizes: Counter[tuple[str, str]] = Counter()
        self._owners: dict[str, tuple[str, str]] = {}
        """Device and class of each topic."""
        self.left_out: Counter[str] = Counter()
        """How many values found no room, by class and device, such as `inference/lot-1`."""

    def hold(self, topic: str, device: str, name: str, cost: int) -> bool:
        """Note what the newest message on a topic takes. Return whether its device now has too much."""
        self.release((topic,))
        owner = device, name
        self._owners[topic] = owner
        self._held.setdefault(owner, {})[topic] = cost
        self._sizes[owner] += cost
        return self._sizes[owner] > ROOMS[name].bytes_max

    def release(self, topics: Iterable[str]) -> None:
        """Forget topics."""
        for topic in topics:
            owner = self._owners.pop(topic, None)
            if owner is not None:
                held = self._held[owner]
                self._sizes[owner] -= held.pop(topic)
                if not held:
                    del self._held[owner], self._sizes[owner]

    def excess(self, device: str, name: str, worth: Callable[[str], tuple[int, int]]) -> list[str]:
        """Return which topics of a device that has too much have to go, those worth least first, and count them."""
        owner = device, name
        held, bytes_max = self._held[owner], ROOMS[name].bytes_max
        excess, found = self._sizes[owner] - bytes_max + bytes_max // LEFT_SHARE, []
        for topic in sorted(held, key=worth):
            if excess <= 0:
                break
            excess -= held[topic]
            found.append(topic)
        if found and (f"{name}/{device}" in self.left_out or len(self.left_out) < NAMED_MAX):
            self.left_out[f"{name}/{device}"] += len(found)
        return found
