"""What a bridge uses of the node's attributes of the same names."""

from collections.abc import Callable, Iterable
from typing import Protocol


class Retained(Protocol):
    """The retained values of the mesh."""

    def entries(self, topic_filter: str) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of retained values; the payload is empty if a value was deleted."""

    def properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of a retained value; empty if there are none."""

    def clock(self, topic: str) -> int:
        """Return the hybrid clock of a retained value; 0 if there never was one."""

    def is_awaited(self, topic: str) -> bool:
        """Return whether the topic has a large retained value whose payload has not arrived here yet."""


class Demand(Protocol):
    """The topics that are wanted on this device."""

    def add_reader(self, reads: Callable[[str], bool]) -> None:
        """Receive the topics for which `reads` returns True in full and at once."""
