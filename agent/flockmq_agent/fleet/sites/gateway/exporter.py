"""What a site tells others that have asked; no I/O.

An asker gets the current state, then all changes. It gets the current state again whenever it changes `since` in what
it wants, and after each new connection to the backbone, so neither the broker nor the other gateway has to remember
anything. What is wanted counts for VALID_MS; the asker repeats it. An asker is a gateway of another site, such as
`south/till-1`: while that site is split, several ask.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.fleet.sites.gateway.outbox import Message, Outbox
from flockmq_agent.fleet.sites.messages import PREFIX, Wanted, decode_wanted
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.node.site_filter import STAYS_IN_SITE
from flockmq_broker.topics.contract import classify
from flockmq_broker.topics.topic_names import is_id, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

__all__ = ["ASKERS_MAX", "VALID_MS", "Telling"]

VALID_MS: Final = 600_000
"""How long a site remembers what another one wants. It is repeated three times as often."""
ASKERS_MAX: Final = 1_000
"""Gateways that may ask one site: three times the 300 shops of the largest fleet that was planned for."""
GATEWAYS_MAX: Final = 8
"""Gateways of one site that may ask at the same time: two are usual, and another site must not use up ASKERS_MAX."""
MATCHERS_MAX: Final = 256
"""Different filters that are told apart. If others want more, they get everything: to compare each topic with the
filters of a thousand sites would take too long."""
STATE_PAUSE_MS: Final = 500
"""Shortest time between two looks at the whole state of the site, however often others ask."""


class _Asker(NamedTuple):
    wanted: Wanted
    until_ns: int


class Telling:
    """What one site tells the others.

    Args:
        site: This site.
        current: Returns the current messages of the site that match a filter, deletions included.
        bytes_s_max: How much to send in a second, over a few seconds.
    """

    def __init__(
        self,
        site: str,
        current: Callable[[str], Iterable[Message]],
        bytes_s_max: float,
    ) -> None:
        self.invalid = 0
        """Wishes that were no valid ones."""
        self._prefix = f"{PREFIX}{site}/"
        self._current = current
        self._bytes_s_max = bytes_s_max
        self._room_bytes = bytes_s_max
        self._filled_ns = 0
        self._askers: dict[str, _Asker] = {}
        self._wishes: Counter[str] = Counter()
        """How many askers want each filter."""
        self._matchers: dict[str, Callable[[str], object]] = {}
        """By filter."""
        self._owed: dict[str, Callable[[str], object]] = {}
        """Filters whose current state somebody waits for."""
        self._state_ns = 0
        self._outbox = Outbox()
        self._is_wanted: dict[str, bool] = {}
        """By topic, until the askers change."""

    @property
    def askers(self) -> list[str]:
        """The gateways that want something, with their sites."""
        return sorted(self._askers)

    @property
    def skipped(self) -> int:
        """Messages that were left out, since there was more than may be sent."""
        return self._outbox.skipped

    def restart(self) -> None:
        """Forget everything: the backbone repeats what is wanted on a new connection."""
        for known in (self._askers, self._wishes, self._matchers, self._owed, self._is_wanted):
            known.clear()
        self._outbox.clear()

    def repeat(self) -> None:
        """Tell the current state again, after a time without telling anything."""
        self._outbox.clear()
        self._owed.update(self._matchers)

    def on_wanted(self, asker: str, payload: bytes, now_ns: int) -> None:
        """Handle what a gateway of another site wants; an empty payload means nothing any more."""
        site, _, gateway = asker.partition("/")
        wanted = decode_wanted(payload) if payload and is_id(site) and is_id(gateway) else None
        if wanted is None or not all(each.startswith(self._prefix) for each in wanted.filters):
            self._forget(asker)
            self.invalid += bool(payload)
            return
        before = self._askers.get(asker)
        if before is None:
            same_site = [each for each in self._askers if each.startswith(f"{site}/")]
            if len(same_site) >= GATEWAYS_MAX:
                self._forget(min(same_site, key=lambda each: self._askers[each].until_ns))
            elif len(self._askers) >= ASKERS_MAX:
                return
        if before is None or before.wanted != wanted:
            self._forget(asker)
            self._wishes.update(wanted.filters)
            for each in wanted.filters:
                if each not in self._matchers:
                    self._matchers[each] = topic_matcher(each)
                    self._is_wanted.clear()
                self._owed[each] = self._matchers[each]
        self._askers[asker] = _Asker(wanted, now_ns + VALID_MS * MS)

    def _forget(self, asker: str) -> None:
        before = self._askers.pop(asker, None)
        for each in () if before is None else before.wanted.filters:
            self._wishes[each] -= 1
            if not self._wishes[each]:
                del self._wishes[each], self._matchers[each]
                self._owed.pop(each, None)
                self._is_wanted.clear()

    def on_message(self, topic: str, payload: bytes, now_ns: int, clock: int = 0) -> None:
        """Queue a message of this site, if another one wants it. The clock is that of a retained value."""
        if not self._askers:
            return
        is_wanted = self._is_wanted.get(topic)
        if is_wanted is None:
            if len(self._is_wanted) >= RETAINED_ENTRIES_MAX:
                self._is_wanted.clear()
            is_wanted = self._is_wanted[topic] = self._may_leave(topic)
        if is_wanted:
            self._outbox.put(Message(topic, payload, clock), now_ns)

    def take(self, now_ns: int, room_bytes: float) -> list[Message]:
        """Return what to publish at the backbone now."""
        passed_s = max(0, now_ns - self._filled_ns) / 1e9
        self._filled_ns = now_ns
        self._room_bytes = min(self._bytes_s_max, self._room_bytes + passed_s * self._bytes_s_max)
        if self._owed and now_ns >= self._state_ns:
            self._state_ns = now_ns + STATE_PAUSE_MS * MS
            owed, self._owed = self._owed, {}
            for topic, payload, clock in self._current(f"{self._prefix}#"):
                # What waits is as new or newer: the world learns of a message after this.
                if _matches(topic, owed) and not self._outbox.holds(topic):
                    self.on_message(topic, payload, now_ns, clock)
        if not self._outbox:
            return []
        messages = self._outbox.take(now_ns, min(self._room_bytes, room_bytes))
        self._room_bytes -= sum(message.size_bytes for message in messages)
        return messages

    def expire(self, now_ns: int) -> None:
        """Forget askers that have not repeated what they want."""
        for asker in [name for name, each in self._askers.items() if each.until_ns <= now_ns]:
            self._forget(asker)

    def _may_leave(self, topic: str) -> bool:
        if not topic.startswith(self._prefix) or classify(topic).name in STAYS_IN_SITE:
            return False
        return _matches(topic, self._matchers)


def _matches(topic: str, matchers: Mapping[str, Callable[[str], object]]) -> bool:
    return len(matchers) > MATCHERS_MAX or any(each(topic) for each in matchers.values())
