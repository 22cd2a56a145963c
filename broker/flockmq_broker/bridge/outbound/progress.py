"""What the gateways of one bridge tell each other about the messages that they have sent; no I/O.

It travels in their claims (`election/claims.py`): the streams that have moved on lately, and all of them while another
gateway speaks. One that stands by speaks when it starts, and when it is stuck at a message that nobody has reported. A
gateway that has never heard another one says nothing, so it costs the mesh nothing.

Decides: in doubt, a message is repeated. A range never reaches beyond a run (`delivery_log/continuity.py`), so it has
nothing that its gateway has missed. A gateway tells only what it has sent itself. A claim counts only for messages that
were here before it, so a false one takes nothing from the future; and each message that is left out is counted for the
claim's device. It counts once its gateway has named its filters, and only for messages that these match.
"""

from __future__ import annotations

from collections import Counter
from itertools import chain, groupby, islice
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq_broker.bridge.filters import BridgeFilters
from flockmq_broker.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.bridge.outbound.sent_clocks import STREAMS_MAX, Ranges, SentClocks
from flockmq_broker.mesh.wire.pieces import is_large
from flockmq_broker.storage.delivery_log.continuity import ALONE
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.bridge.filters import Filter
    from flockmq_broker.storage.delivery_log.entry import Entry

__all__ = ["Progress"]

UNTOLD_MAX: Final = 200
"""Messages after which the others have been told. If this gateway dies, they repeat these, and those in flight."""
OTHERS_MAX: Final = 8
"""Gateways whose ranges are remembered, those that were heard last; more than one is unusual."""
FILTERS_MAX: Final = 1_000
"""Of a gateway with other filters; checking a topic then takes up to 1 ms. What only further ones match is repeated."""

_Key: TypeAlias = tuple[str, int, int, int]
"""Origin, incarnation and number of a message's stream, without `keep`; and its run."""


def _key_of(entry: Entry) -> _Key:
    is_repaired = entry.qos > 0 or is_large(entry.payload)
    number = classify(entry.topic).priority * 8 + entry.retained * 2 + is_repaired
    return entry.origin, entry.incarnation, number, entry.run


def _name_of(key: _Key, *, is_kept: bool) -> str:
    """Return the name of the stream in which all gateways get its messages in the same order."""
    origin, incarnation, number, _ = key
    return f"{origin} {incarnation} {number + is_kept * 4}"


class _Other:
    """What another gateway has said."""

    def __init__(self) -> None:
        self.sent = SentClocks()
        self.has_named_filters = False
        """It names them only while it hears another gateway, so its first claims may come without."""
        self.filters: BridgeFilters | None = None
        """None unless they differ from this gateway's."""
        self.heard: dict[str, int] = {}
        """By stream: where the log ended when it was last named."""


class Progress:
    """What one gateway knows. `stored` is what `ranges` returned before it restarted."""

    def __init__(self, stored: Ranges) -> None:
        self._own = SentClocks()
        self._own.merge(stored)
        self._open: dict[str, tuple[int, int, int]] = {}
        """By stream: run, first and last clock of the range that grows."""
        self._others: dict[str, _Other] = {}
        """Only these make a message superfluous: what this gateway has sent is known exactly, from its log."""
        self._moved: tuple[dict[str, int], dict[str, int]] = {}, {}
        """From which clock on streams have moved since the last claim, and before it: one claim may be lost."""
        self._untold = 0
        self.reported_to = 0
        """No message at or after this position is reported."""
        self.left_to: Counter[str] = Counter()
        """By gateway: the messages that were not sent since it had reported them."""

    @property
    def has_others(self) -> bool:
        """Whether another gateway was heard since the start."""
        return bool(self._others)

    def on_sent(self, entries: list[Entry], *, is_kept: bool) -> None:
        """Note that the broker has these messages, and all before each in its run."""
        self._untold += len(entries)
        for key, group in groupby(entries, _key_of):
            stream, run = _name_of(key, is_kept=is_kept), key[-1]
            clocks = [entry.clock for entry in group]
            if run != ALONE and clocks == sorted(clocks):
                self._add(stream, run, clocks[0], clocks[-1])
            else:
                for clock in clocks:
                    self._add(stream, run, clock, clock)

    def _add(self, stream: str, run: int, first: int, last: int) -> None:
        """Let the range of a stream grow by these clocks, or begin a new one."""
        self._moved[0][stream] = min(first, self._moved[0].get(stream, first))
        open_run, open_first, open_last = self._open.pop(stream, (ALONE, 0, 0))
        if run != ALONE and run == open_run and first >= open_last:
            first = open_first
        if len(self._open) >= STREAMS_MAX:
            del self._open[next(iter(self._open))]
        self._open[stream] = run, first, last
        self._own.add(stream, first, last)

    def on_claim(self, device: str, ranges: Ranges, log_end: int) -> None:
        """Note what another gateway says, while the log ends at a position."""
        other = self._others.pop(device) if device in self._others else _Other()
        self._others[device] = other
        if len(self._others) > OTHERS_MAX:
            oldest = next(iter(self._others))
            del self._others[oldest], self.left_to[oldest]
        if ranges:
            self.reported_to = log_end
        other.sent.merge(ranges)
        other.heard.update(dict.fromkeys(ranges, log_end))
        if len(other.heard) > STREAMS_MAX:
            other.heard = {name: end for name, end in other.heard.items() if name in other.sent}

    def on_filters(self, device: str, outward: Iterable[Filter], *, differ: bool) -> None:
        """Note the `out` filters in the claim that `on_claim` has just got."""
        other = self._others[device]
        other.has_named_filters = True
        other.filters = BridgeFilters((), tuple(islice(outward, FILTERS_MAX))) if differ else None

    def leave_to_another(self, entries: Iterator[Entry], *, is_kept: bool) -> int:
        """Return how many of the first messages another gateway has reported in one range; `left_to` counts them."""
        entry = next(entries)
        key = _key_of(entry)
        stream = _name_of(key, is_kept=is_kept)
        for device, other in self._others.items():
            found = other.sent.range_of(stream, entry.clock) if other.has_named_filters else None
            if found is None:
                continue
            (first, last), heard, theirs = found, other.heard.get(stream, 0), other.filters
            count = 0
            for each in chain([entry], entries):
                is_in_range = first <= each.clock <= last and _key_of(each) == key
                if not is_in_range or each.position >= heard:
                    break
                if theirs and not theirs.is_logged_in(each.topic, each.qos, is_kept=is_kept):
                    break
                count += 1
            if count:
                self.left_to[device] += count
                return count
        return 0

    @property
    def is_due(self) -> bool:
        """Whether the others should be told before the next regular claim. PUBACKs come in groups."""
        return self._untold > UNTOLD_MAX - IN_FLIGHT_MAX and self.has_others

    def tell(self, *, everything: bool) -> Ranges:
        """Return what the next claim says."""
        latest, before = self._moved
        self._moved, self._untold = ({}, latest), 0
        return self._own.ranges(latest | before, everything=everything) if self._others else {}

    def ranges(self) -> Ranges:
        """Return what to store of all that this gateway has sent."""
        return self._own.ranges({}, everything=True)
