"""The cases in which a loss or a repeat is no violation. Each is a limit that the manual states.

No disk is ever destroyed and no message expires, so no loss is excused once a device of the site has stored a message.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from sim.devices.site import HUB

if TYPE_CHECKING:
    from sim.devices.ledger import Message, Receipt, Trouble, Visit
    from sim.devices.site import Site

__all__ = ["LAST_S", "Excuses"]

LAST_S: Final = 1.0
"""What a client has acknowledged in this time before a kill or a cut may come again."""
UNSYNCED_S: Final = 6.0
"""The same before a power cut, since a device syncs what it has not promised to anybody only every five seconds."""
_STAMP_LOST_S: Final = {"kill": 0.1, "power": UNSYNCED_S}
"""By fault: how long a device may take to store the stamp of a queued message, by which a merge recognises it."""
RECOVERY_S: Final = 5.0
"""How long a fault still counts after its end: links are given up and dialled again, and gaps are repaired."""
_HARMLESS: Final = frozenset({"clock", "hub", "hubcut"})
"""The faults that keep no device of the site from another."""


class Excuses:
    """Answers from the ledger what the devices could know and store."""

    def __init__(self, site: Site) -> None:
        self._site, self._ledger = site, site.ledger

    def copies(self, message: Message, client: str) -> int:
        """Return how many copies of a message a client may get that no device can tell from new messages.

        Its publisher may have sent it again. And a merge takes it again if it has waited without a stamp.
        """
        visits = message.visits
        is_exact = message.qos == 2 and not self.troubles(message.made_s, visits[-1].accepted_s)
        return (0 if is_exact else len(visits) - 1) + any(
            self._lacks_stamp(message, visit) for visit in self._ledger.visits[client]
        )

    def _lacks_stamp(self, message: Message, visit: Visit) -> bool:
        """Return whether a message reached the device of a visit just before it was killed."""
        at_s = message.arrived_s.get(visit.device, -inf)
        return visit.accepted_s < at_s and any(
            0 <= each.from_s - at_s <= _STAMP_LOST_S.get(each.kind, -inf)
            for each in self._ledger.during(at_s, inf)
            if visit.device in each.machines
        )

    def why_unavoidable(self, message: Message, first: Receipt, again: Receipt) -> str:
        """Return why the devices could not avoid a repeat; empty if they could."""
        ledger, device = self._ledger, first.visit.device
        if first.qos == 1 and not self._was_acknowledged(first, again):
            return "acknowledgement not yet read"
        # Bridges and work queues deliver at least once: after a fault, another device takes over.
        if message.topic.startswith(("jobs/", "orders/")) or device == HUB:
            since_s = message.made_s - RECOVERY_S
            has_fault = any(each.kind != "clock" for each in ledger.during(since_s, again.at_s))
            return "work queue or bridge during a fault" if has_fault else ""
        known_s = first.at_s if first.acknowledged_s > again.at_s else first.acknowledged_s
        if self._forgot(device, known_s, again.at_s):
            return "device ended before storing"
        if self._escapes_history(message, first, again):
            return "limits of the merge history"
        # The client went to a device that had no chance to hear of the acknowledgement.
        visited = {each.device for each in self._visits_between(first, again)}
        troubles = self.troubles(known_s, again.at_s)
        is_concerned = self._site.is_ring or any(
            each.kind in {"split", "oneway"} or visited & set(each.machines) for each in troubles
        )
        is_apart = bool(troubles) and not _has_calm(troubles, known_s, again.at_s)
        return "devices were apart" if len(visited) > 1 and is_concerned and is_apart else ""

    def came_with_merge(self, message: Message, first: Receipt, again: Receipt) -> bool:
        """Return whether the message reached the second device only when the acknowledgement could have, too."""
        arrived_s = message.arrived_s.get(again.visit.device, 0.0)
        is_late = first.acknowledged_s + LAST_S < arrived_s and first.visit.device != HUB
        # A device chooses between the owner and its replica while the client waits for its CONNACK.
        from_s = arrived_s
        if arrived_s <= again.visit.accepted_s:
            from_s = min(arrived_s, again.visit.dialled_s)
        is_calm = all(each.kind in _HARMLESS for each in self._ledger.during(from_s, again.at_s))
        # The session waits for the merge only if the message's clock is older than the connection.
        has_wrong_clock = any(each.kind == "clock" for each in self._ledger.during(0, again.at_s))
        return (
            is_late
            and is_calm
            and message.topic.startswith("data/")
            and not has_wrong_clock
            and not self._forgot(first.visit.device, first.acknowledged_s, again.at_s)
            and not self._escapes_history(message, first, again)
        )

    def _escapes_history(self, message: Message, first: Receipt, again: Receipt) -> bool:
        """Return whether sessions may have merged, and their history could not record the acknowledgement.

        A history counts in bundles, so it omits one that is partly acknowledged.
        And a merge may learn nothing from a session in which a message without a stamp waits.
        """
        if first.visit is again.visit or not self.troubles(first.at_s, again.at_s):
            return False
        origin, at_s = next(iter(message.arrived_s.items()), ("", 0.0))
        receipts = self._ledger.receipts[first.visit.client]
        unfinished = [
            self._ledger.messages[name]
            for name, each in receipts.items()
            if each[0].acknowledged_s > first.visit.ended_s
        ]
        return any(
            other.arrived_s.get(origin) == at_s or self._lacks_stamp(other, first.visit)
            for other in unfinished
        )

    def _was_acknowledged(self, first: Receipt, again: Receipt) -> bool:
        """Return whether the device read the acknowledgement before the client connected again."""
        later = [v for v in self._ledger.visits[first.visit.client] if v.dialled_s > first.at_s]
        is_same_connection = first.visit is again.visit
        return is_same_connection or first.acknowledged_s < min(
            later[0].dialled_s if later else inf, again.at_s
        )

    def _forgot(self, device: str, known_s: float, until_s: float) -> bool:
        """Return whether a device ended before it had to have stored what it learned at a time."""
        own = [each for each in self._ledger.during(known_s, until_s) if device in each.machines]
        stored_s = known_s
        storing_s = UNSYNCED_S if any(each.kind == "power" for each in own) else LAST_S
        for each in sorted(own, key=lambda each: each.from_s):
            if each.kind in {"disk", "pause"} and each.from_s <= stored_s + storing_s:
                stored_s = max(stored_s, each.to_s + UNSYNCED_S * (each.kind == "disk"))
        margins_s = {"kill": LAST_S, "power": UNSYNCED_S}
        if stored_s > known_s:  # otherwise a device that stops in order has stored it
            margins_s |= {"stop": 0.0, "upgrade": 0.0}
        return any(each.from_s <= stored_s + margins_s.get(each.kind, -inf) for each in own)

    def _visits_between(self, first: Receipt, again: Receipt) -> list[Visit]:
        visits = self._ledger.visits[first.visit.client]
        return visits[visits.index(first.visit) : visits.index(again.visit) + 1]

    def troubles(self, from_s: float, to_s: float) -> list[Trouble]:
        """Return the faults that may have kept devices from each other in a period."""
        troubles = self._ledger.during(from_s - RECOVERY_S, to_s)
        return [each for each in troubles if each.kind not in _HARMLESS]


def _has_calm(troubles: list[Trouble], from_s: float, to_s: float) -> bool:
    """Return whether a period has LAST_S in a row without any of these faults."""
    for each in sorted(troubles, key=lambda each: each.from_s):
        if each.from_s - from_s > LAST_S:
            return True
        from_s = max(from_s, each.to_s + RECOVERY_S)
    return to_s - from_s > LAST_S
