"""Watches the arrival of subscribed values: whether datagrams suffice for a topic, and whether a value is overdue."""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS

OVERDUE_MS: Final = 250
"""The time after which a topic's next value is overdue, and the links carry the topic again. Track reports come at
least every 200 ms, so the one at 400 ms uses the links, in time for a command whose inputs may be 500 ms old. Slower
topics always use both datagrams and links."""
OUTAGE_MS: Final = 450
"""The time after which a value is overdue for a reader that tolerates single losses. It allows for three lost reports
of a moving robot, which sends ten a second, or for one of a stationary robot."""
DISTRUST_MS: Final = 5_000
"""How long a topic also uses the links after a lost or overdue datagram. From about 5 % loss on, it always does."""


class Arrivals:
    """Tracks when each subscribed topic's next value is due, by `mute_key`. `Interests` limits the number of topics."""

    def __init__(self) -> None:
        self._datagram_due_ns: dict[int, int] = {}
        self._link_due_ns: dict[int, int] = {}
        self._distrusted_until_ns: dict[int, int] = {}

    def on_datagram(self, key: int, now_ns: int, overdue_ms: int = OVERDUE_MS) -> bool:
        """Set a topic's next deadline after a value came as a datagram. Return whether it had no deadline before."""
        is_first = key not in self._datagram_due_ns
        self._datagram_due_ns[key] = now_ns + overdue_ms * MS
        return is_first

    def on_link_copy(self, key: int, now_ns: int) -> bool:
        """Set a topic's deadline after a value came over a link, unless datagrams suffice. Return whether it is new."""
        if self.needs_no_link(key):
            return False
        is_first = key not in self._link_due_ns
        self._link_due_ns[key] = now_ns + OVERDUE_MS * MS
        return is_first

    def distrust(self, key: int, now_ns: int) -> None:
        """Stop relying on a topic's datagrams: for DISTRUST_MS its values also come over the links."""
        self._distrusted_until_ns[key] = now_ns + DISTRUST_MS * MS

    def needs_no_link(self, key: int) -> bool:
        """Return whether a topic's datagrams arrive, and none was lost or overdue lately."""
        return key in self._datagram_due_ns and key not in self._distrusted_until_ns

    def next_ns(self) -> int | None:
        """Return when a value may be overdue; None if none is expected."""
        due = [*self._datagram_due_ns.values(), *self._link_due_ns.values()]
        return min(due) if due else None

    def take_overdue(self, now_ns: int) -> list[int]:
        """Stop expecting the values that are overdue, and return their keys."""
        by_datagram = [key for key, due_ns in self._datagram_due_ns.items() if due_ns <= now_ns]
        for key in by_datagram:
            del self._datagram_due_ns[key]
            self.distrust(key, now_ns)
        by_link = [key for key, due_ns in self._link_due_ns.items() if due_ns <= now_ns]
        for key in by_link:
            del self._link_due_ns[key]
        return by_datagram + by_link

    def end_distrust(self, now_ns: int) -> None:
        """Rely on datagrams again for the topics of which none was lost or overdue for DISTRUST_MS."""
        ends = self._distrusted_until_ns
        self._distrusted_until_ns = {key: end_ns for key, end_ns in ends.items() if now_ns < end_ns}
