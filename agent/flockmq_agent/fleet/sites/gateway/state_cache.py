"""The newest state of each topic of other sites, as long as it is valid; no I/O.

Values are ordered as in their mesh, retained ones by rank and clock, and obstacles by version. So an older one does not
replace a newer one, for example while a site is split, and both parts tell what they know. The deletion of a retained
value is a message, too, and so is the end of an obstacle: a device may still have it. Readings are no state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.fleet.sites.gateway.outbox import Message
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.topics.contract import Placement, Route, place
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Latest"]

BYTES_MAX: Final = 16 * 1024 * 1024
"""A site of 50 devices has 200 KB. Beyond that, and beyond as many topics as a mesh retains, the oldest go."""


class _Held(NamedTuple):
    payload: bytes
    expires_ns: int
    """0: it does not."""
    clock: int
    order: tuple[int, int]
    """Greater ones are newer."""
    is_there: bool
    """Whether it is neither a deletion nor an obstacle that has gone."""

    def is_valid(self, now_ns: int) -> bool:
        return not self.expires_ns or self.expires_ns > now_ns


class _Event(msgspec.Struct):
    """What counts here of an obstacle."""

    version: int = 0
    state: str = ""


_event: Final = msgspec.json.Decoder(_Event).decode


class Latest:
    """The newest state of each topic."""

    def __init__(self) -> None:
        self._held: dict[str, _Held] = {}
        self._bytes = 0
        self._matchers: list[Callable[[str], object]] | None = None
        """What is remembered; None: everything."""

    def put(self, message: Message, now_ns: int) -> bool:
        """Remember a state. Return False if it is known, not wanted any more, or older than the one that is known."""
        topic, payload, clock = message
        placed = place(topic, payload, 1, True)  # noqa: FBT003 - as `place` is called everywhere
        if not (placed.retained or placed.qos):
            return True
        before, (order, is_there) = self._held.get(topic), _read(message, placed)
        if before is None:
            if self._matchers is not None and not any(m(topic) for m in self._matchers):
                return False  # nobody would correct it later
        else:
            if not payload and clock:
                order = before.order[0], clock  # a deletion has the rank of what it deletes
            if before.is_valid(now_ns) and (0, 0) < order <= before.order:
                return False
            self._bytes -= len(topic) + len(before.payload)
            del self._held[topic]  # the new one comes last
        expires_ns = now_ns + placed.lifetime_ms * MS if placed.lifetime_ms else 0
        self._held[topic] = _Held(payload, expires_ns, clock, order, is_there)
        self._bytes += len(topic) + len(payload)
        while self._bytes > BYTES_MAX or len(self._held) > RETAINED_ENTRIES_MAX:
            oldest = next(iter(self._held))
            self._bytes -= len(oldest) + len(self._held.pop(oldest).payload)
        return before is None or before.payload != payload

    def matching(self, topic_filter: str, now_ns: int) -> Iterator[Message]:
        """Yield the valid messages that match a filter."""
        matches = topic_matcher(topic_filter)
        for topic, held in self._held.items():
            if matches(topic) and held.is_valid(now_ns):
                yield Message(topic, held.payload, held.clock)

    def current(self, topic_filter: str, now_ns: int) -> Iterator[Message]:
        """Yield what is there now: the same without deletions, and without obstacles that have gone."""
        for message in self.matching(topic_filter, now_ns):
            if self._held[message.topic].is_there:
                yield message

    def keep_only(self, filters: list[str]) -> None:
        """Forget all messages that match none of the filters, and remember only others from now on."""
        self._matchers = matchers = [topic_matcher(each) for each in filters]
        for topic in [topic for topic in self._held if not any(m(topic) for m in matchers)]:
            self._bytes -= len(topic) + len(self._held.pop(topic).payload)


def _read(message: Message, placed: Placement) -> tuple[tuple[int, int], bool]:
    """Return what orders the values of a topic, and whether this one is there.

    The order is (0, 0) if nothing orders them: the last one counts.
    """
    if placed.route is Route.FLOOD:  # only obstacles are, and their events have versions
        try:
            event = _event(message.payload)
        except (ValueError, RecursionError):
            return (0, 0), True
        return (event.version, 0), event.state != "gone"
    return (placed.rank, message.clock) if message.clock else (0, 0), bool(message.payload)
