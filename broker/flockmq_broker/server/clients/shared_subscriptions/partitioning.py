"""Among which devices the messages of each device are divided.

Devices that have just met learn of each other's members at different times. So before a message, its origin says among
which devices it is divided, if that has changed: those whose members the origin knows. The notice travels in the same
stream as the message, so every device has it first, and all choose among the same devices. One that does not know
the members of all of them yet waits for their announcements.

Nothing is known of devices of releases up to 0.3.0, whose messages are divided among all.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId

__all__ = ["Divisions"]

ORIGINS_MAX: Final = 1_024
"""Devices of which it is known, 1 MB. The one that was silent for longest goes."""
TOLD_MAX: Final = 16
"""Changes that are known of each: older messages are done, or have been claimed."""


class Divisions:
    """What each device has said about its messages."""

    def __init__(self) -> None:
        self._told: OrderedDict[str, list[tuple[int, frozenset[str]]]] = OrderedDict()
        """By origin: from which hybrid clock its messages are divided among which devices."""
        self._awaited: dict[str, float] = {}
        """By device that an origin has named: until when its members may become known here."""

    def __contains__(self, origin: str) -> bool:
        """Return whether a device says among whom its messages are divided: those of releases up to 0.3.0 do not."""
        return origin in self._told

    def note(self, origin: str, clock: int, devices: frozenset[str]) -> bool:
        """Note among which devices an origin's messages are divided from this hybrid clock on.

        It may say so often. Returns whether it is new.
        """
        told = self._told.setdefault(origin, [])
        self._told.move_to_end(origin)
        is_new = (clock, devices) not in told
        if is_new:
            told.append((clock, devices))
            told.sort(key=itemgetter(0))
            del told[:-TOLD_MAX]
        if len(self._told) > ORIGINS_MAX:
            self._told.popitem(last=False)
        return is_new

    def await_members(self, devices: Iterable[str], now_s: float, wait_s: float) -> None:
        """Let messages that are divided among one of these devices wait until it is `heard`, for at most `wait_s`."""
        self._awaited = {name: due_s for name, due_s in self._awaited.items() if due_s > now_s}
        for name in islice(devices, ORIGINS_MAX - len(self._awaited)):
            self._awaited.setdefault(name, now_s + wait_s)

    def heard(self, device: str) -> None:
        """Note that the members of a device are known."""
        self._awaited.pop(device, None)

    def waits(self, message_id: MessageId, now_s: float) -> bool:
        """Return whether a message is divided among a device whose members are about to become known."""
        if not self._awaited:
            return False
        return any(self._awaited.get(each, 0.0) > now_s for each in self.of(message_id) or ())

    def of(self, message_id: MessageId) -> frozenset[str] | None:
        """Return among which devices a message is divided; None if that is not known."""
        origin, clock = message_id
        for since, devices in reversed(self._told.get(origin, ())):
            if since <= clock:
                return devices or None
        return None
