"""Counts messages that their origins were not permitted to publish.

With a shared fleet key, any device can invent origins. The number of names is therefore bounded, and further ones are
counted together.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from flockmq_broker.mesh.limits import REFUSED_ORIGINS_MAX

OTHERS: Final = "other devices"
"""The key for origins beyond REFUSED_ORIGINS_MAX. Not a valid device id, so it cannot collide with one."""


class RefusedMessages:
    """Counts refused messages by origin, and keeps a description of the last one."""

    __slots__ = ("by_origin", "last")

    def __init__(self) -> None:
        self.by_origin: Counter[str] = Counter()
        self.last = ""

    def add(self, origin: str, topic: str, count: int = 1) -> None:
        """Count refused messages of an origin; `topic` is the topic of one of them."""
        has_counter = origin in self.by_origin or len(self.by_origin) < REFUSED_ORIGINS_MAX
        self.by_origin[origin if has_counter else OTHERS] += count
        self.last = f"{topic} by {origin}"
