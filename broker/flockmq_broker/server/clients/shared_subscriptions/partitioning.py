"""Tracks each origin's division: the set of devices among which its shared messages are distributed.

Devices that have just met learn of each other's members at different times. So whenever its division has changed, an
origin announces the new one before its next message: the devices whose members it knows. The notice travels in the same
stream as the message, so every device gets the notice first, and all choose among the same devices. A device that does
not yet know the members of all these devices waits for their announcements.

The messages of a device that has announced no division are distributed among all devices.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId

ORIGINS_MAX: Final = 1_024
"""Maximum tracked origins (about 1 MB); LRU eviction."""
HISTORY_MAX: Final = 16
"""Divisions that are remembered per origin. Messages under older ones are already done or claimed."""


class Divisions:
    """The divisions that each origin has announced."""

    def __init__(self) -> None:
        self._history: OrderedDict[str, list[tuple[int, frozenset[str]]]] = OrderedDict()
        """By origin: its divisions, each as the hybrid clock from which it applies and the set of devices."""
        self._awaited: dict[str, float] = {}
        """By device in a division whose members are unknown here: the deadline for its announcement."""

    def __contains__(self, origin: str) -> bool:
        """Return whether a device announces its divisions."""
        return origin in self._history

    def note(self, origin: str, clock: int, devices: frozenset[str]) -> bool:
        """Record the division that applies to an origin's messages from this hybrid clock on.

        Origins repeat their announcements. Returns whether this one is new.
        """
        history = self._history.setdefault(origin, [])
        self._history.move_to_end(origin)
        is_new = (clock, devices) not in history
        if is_new:
            history.append((clock, devices))
            history.sort(key=itemgetter(0))
            del history[:-HISTORY_MAX]
        if len(self._history) > ORIGINS_MAX:
            self._history.popitem(last=False)
        return is_new

    def await_members(self, devices: Iterable[str], now_s: float, wait_s: float) -> None:
        """Hold back messages whose division includes one of these devices until `on_members`, for at most `wait_s`."""
        self._awaited = {name: due_s for name, due_s in self._awaited.items() if due_s > now_s}
        for name in islice(devices, ORIGINS_MAX - len(self._awaited)):
            self._awaited.setdefault(name, now_s + wait_s)

    def on_members(self, device: str) -> None:
        """Note that the members of a device are known."""
        self._awaited.pop(device, None)

    def waits(self, message_id: MessageId, now_s: float) -> bool:
        """Return whether a message's division includes a device whose members are still awaited."""
        if not self._awaited:
            return False
        return any(self._awaited.get(device, 0.0) > now_s for device in self.of(message_id) or ())

    def of(self, message_id: MessageId) -> frozenset[str] | None:
        """Return the devices among which a message is distributed; None if that is unknown."""
        origin, clock = message_id
        for since, devices in reversed(self._history.get(origin, ())):
            if since <= clock:
                return devices or None
        return None
