"""Who may write the topic of a command, as one device sees it.

A device always follows its own command. Any other device follows the first publisher that it hears, the *holder*, until
that has been silent for SILENT_MS. A topic is *exclusive* while a device reserves it (`reservations.py`), and then only
a reserving device can become its holder. No change of reservations takes a topic from a living holder. A reserving
device that has published beside the living holder is a *rival*: probably another robot with a copied configuration,
whose speeds must not move this one when its device dies. It takes over only after its restart, or if the holder has no
reservation.

This module does no I/O. Times are milliseconds on this device's monotonic clock.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mqtt.user_properties.alert import read_mark

SILENT_MS: Final = 3_000
"""The silence after which a command's publisher counts as gone: three repetitions. Its last will would take longer."""
NAMED_MS: Final = 60_000
"""How long another writer on a command's topic stays reported, so that a person or a monitor has time to see it."""
NAMED_MAX: Final = 4
"""The maximum number of other writers reported for a command's topic. More would not fit into a line of the status."""


class Ownership:
    """The owner of one topic, and its other writers."""

    def __init__(self) -> None:
        self.is_own = False
        """Whether this device has a command on the topic."""
        self.holder = ""
        self.silent_from_ms = 0
        """When the topic's current publisher counts as gone, unless it publishes again."""
        self.reserved_by: dict[str, bytes] = {}
        """The devices that reserve the topic, with their safest payloads. If there are any, the topic is exclusive."""
        self._challengers: dict[str, int] = {}
        """The reserving devices refused since the current publisher's last message, with their incarnations."""
        self._rivals: dict[str, int] = {}
        """The reserving devices that published while the current publisher was still alive, with their incarnations."""
        self._others: dict[str, int] = {}
        """When each writer other than the owner last published on the topic, the oldest first."""

    @property
    def owner(self) -> str:
        """The topic's current publisher or, if none has been heard, the reserving device with the smallest id."""
        return self.holder or min(self.reserved_by, default="")

    @property
    def safest(self) -> bytes | None:
        """What subscribers get when the owner is gone; None unless it is another device with a reservation."""
        return None if self.is_own else self.reserved_by.get(self.owner)

    def is_live(self, now_ms: int) -> bool:
        """Return whether the topic's holder is this device, or has published within SILENT_MS."""
        return self.is_own or now_ms < self.silent_from_ms

    def admits(self, device: str, incarnation: int, now_ms: int) -> bool:
        """Return whether to accept another device's leased message on this topic."""
        if device == self.holder:
            return True
        if self.is_own or (self.reserved_by and device not in self.reserved_by):
            return False
        if not self.is_live(now_ms):
            return self.holder not in self.reserved_by or self._rivals.get(device) != incarnation
        if self.reserved_by:
            self._challengers[device] = incarnation
        return False

    def on_lease(self, device: str, sent_ms: int) -> None:
        """Record an accepted, unexpired leased message, whose device becomes or stays the topic's current publisher."""
        if device == self.holder:
            self._rivals.update(self._challengers)
        self._challengers.clear()
        self.holder, self.silent_from_ms = device, sent_ms + SILENT_MS

    def on_reservation(self, device: str, safest: bytes | None) -> None:
        """Record that a device reserves the topic with a safest payload or, with None, no longer does."""
        if safest is not None:
            self.reserved_by[device] = safest
        else:
            self.reserved_by.pop(device, None)
            self._rivals.pop(device, None)

    def forget_silent_holder(self) -> None:
        """Forget the topic's publisher after it has gone silent, unless it still reserves the topic."""
        if self.holder not in self.reserved_by:
            self.holder, self.silent_from_ms = "", 0
            self._rivals.clear()

    def on_other_writer(self, writer: str, now_ms: int) -> None:
        """Remember a writer that is not the owner."""
        store_newest(self._others, writer, now_ms, NAMED_MAX)

    def other_writers(self, now_ms: int) -> list[str]:
        """Return who else has recently written the topic, and a device whose reservation may block this one."""
        writers = {writer for writer, at_ms in self._others.items() if now_ms - at_ms < NAMED_MS}
        if self.reserved_by and self.holder not in self.reserved_by:
            writers.add(f"the command of {min(self.reserved_by)}")
        return sorted(writers)


def describe_writer(device: str, properties: bytes, via: int, *, is_will: bool) -> str:
    """Describe the publisher of a message that is not a command."""
    if via:
        return f"a bridge of {device}"
    if is_will:
        return f"a last will at {device}"
    if (mark := read_mark(properties)) is not None:
        return f"the rule {mark.rule} of {device}"
    return f"a client of {device}"
