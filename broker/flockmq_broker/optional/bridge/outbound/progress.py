"""Progress reports between the gateways of one bridge, so that a message is normally sent by only one of them.

Reports travel in announcements (`election/announcements.py`). They list the streams that have advanced recently, or all
streams while another gateway is announcing. A standby gateway announces itself when it starts, and when it is stuck at
a message that nobody has reported. A gateway that has never received another's announcement reports nothing, so a
single gateway costs the mesh nothing.

In doubt, a message is repeated. A range never extends beyond a run (`delivery_log/continuity.py`), so it covers no
message that its gateway has missed. A gateway reports only what it has sent itself. A report applies only to messages
that were logged here before it arrived, so a false report cannot suppress future messages, and each skipped message is
counted against the reporting device. A report applies only once its gateway has stated its filters, and only to
messages that match them. Those filters also say in which backlog it reports a topic, since only one of two gateways may
have `keep`. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter
from itertools import chain, groupby, islice
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.wire.pieces import is_large
from flockmq_broker.optional.bridge.filters import BridgeFilters
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.optional.bridge.outbound.sent_clocks import STREAMS_MAX, ClockRanges, SentClocks
from flockmq_broker.storage.delivery_log.continuity import ALONE
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.optional.bridge.filters import Filter
    from flockmq_broker.storage.delivery_log.entry import LogEntry

UNREPORTED_MAX: Final = 200
"""Maximum number of sent but unreported messages. If this gateway dies, the others repeat these and those in flight."""
OTHERS_MAX: Final = 8
"""Number of most recently reporting gateways whose ranges are remembered; more than one is unusual."""
FILTERS_MAX: Final = 1_000
"""Maximum filters considered for a gateway whose filters differ; checking a topic then takes up to 1 ms. Messages that
match only further filters are repeated."""

_Key: TypeAlias = tuple[str, int, int, int]
"""A message's origin, incarnation, stream number (without the `keep` bit), and run."""


def _key_of(entry: LogEntry) -> _Key:
    is_repaired = entry.qos > 0 or is_large(entry.payload)
    number = classify(entry.topic).priority * 8 + entry.retained * 2 + is_repaired
    return entry.origin, entry.incarnation, number, entry.run


def _name_of(key: _Key, *, has_keep: bool) -> str:
    """Return the name of a message's stream. All gateways receive one stream's messages in the same order."""
    origin, incarnation, number, _ = key
    return f"{origin} {incarnation} {number + has_keep * 4}"


class _OtherGateway:
    """The reports of another gateway."""

    def __init__(self) -> None:
        self.sent = SentClocks()
        self.has_named_filters = False
        """A gateway states its filters only while it receives announcements, so its first announcements may lack
        them."""
        self.filters: BridgeFilters | None = None
        """The gateway's filters; None unless they differ from this gateway's."""
        self.reported_at: dict[str, int] = {}
        """By stream: the end of the local log when the stream was last reported."""


class GatewayProgress:
    """Tracks what this gateway and the others have sent. `stored` is the result of `ranges` before the restart."""

    def __init__(self, stored: ClockRanges) -> None:
        self._own = SentClocks()
        self._own.merge(stored)
        self._open: dict[str, tuple[int, int, int]] = {}
        """By stream: run, first clock and last clock of the range that is being extended."""
        self._others: dict[str, _OtherGateway] = {}
        """Only other gateways' reports can make a message superfluous: own progress is known exactly from the log."""
        self._advanced: tuple[dict[str, int], dict[str, int]] = {}, {}
        """By stream: the first clock sent since the last announcement, and likewise for the interval before, since one
        announcement may be lost."""
        self._unreported = 0
        self.reported_to = 0
        """No report covers a message at or after this log position."""
        self.left_to: Counter[str] = Counter()
        """By gateway: the number of messages that were skipped because it had reported them."""

    @property
    def has_others(self) -> bool:
        """Whether an announcement of another gateway has arrived since the start."""
        return bool(self._others)

    def on_sent(self, entries: list[LogEntry], *, has_keep: bool) -> None:
        """Record that the broker has these messages, and all earlier messages of their runs."""
        self._unreported += len(entries)
        for key, group in groupby(entries, _key_of):
            stream, run = _name_of(key, has_keep=has_keep), key[-1]
            clocks = [entry.clock for entry in group]
            if run != ALONE and clocks == sorted(clocks):
                self._add(stream, run, clocks[0], clocks[-1])
            else:
                for clock in clocks:
                    self._add(stream, run, clock, clock)

    def _add(self, stream: str, run: int, first: int, last: int) -> None:
        """Extend a stream's open range by these clocks, or begin a new range."""
        self._advanced[0][stream] = min(first, self._advanced[0].get(stream, first))
        open_run, open_first, open_last = self._open.pop(stream, (ALONE, 0, 0))
        if run != ALONE and run == open_run and first >= open_last:
            first = open_first
        store_newest(self._open, stream, (run, first, last), STREAMS_MAX)
        self._own.add(stream, first, last)

    def on_announcement(self, device: str, ranges: ClockRanges, log_end: int) -> None:
        """Record another gateway's report. `log_end` is the current end of the local log."""
        other = self._others.pop(device) if device in self._others else _OtherGateway()
        self._others[device] = other
        if len(self._others) > OTHERS_MAX:
            oldest = next(iter(self._others))
            del self._others[oldest], self.left_to[oldest]
        if ranges:
            self.reported_to = log_end
        other.sent.merge(ranges)
        other.reported_at.update(dict.fromkeys(ranges, log_end))
        if len(other.reported_at) > STREAMS_MAX:
            other.reported_at = {
                name: end for name, end in other.reported_at.items() if name in other.sent
            }

    def on_filters(self, device: str, outward: Iterable[Filter], *, differ: bool) -> None:
        """Record the `out` filters of the announcement that was just passed to `on_announcement`."""
        other = self._others[device]
        other.has_named_filters = True
        other.filters = BridgeFilters((), tuple(islice(outward, FILTERS_MAX))) if differ else None

    def skip_reported(self, entries: Iterator[LogEntry], *, has_keep: bool) -> int:
        """Return how many leading entries one range of another gateway covers, and count them in `left_to`."""
        entry = next(entries)
        key = _key_of(entry)
        for device, other in self._others.items():
            theirs = other.filters
            has_keep_there = theirs.keep_s(entry.topic) > 0 if theirs else has_keep
            stream = _name_of(key, has_keep=has_keep_there)
            sent_range = (
                other.sent.range_of(stream, entry.clock) if other.has_named_filters else None
            )
            if sent_range is None:
                continue
            (first, last), reported_at = sent_range, other.reported_at.get(stream, 0)
            count = 0
            for candidate in chain([entry], entries):
                is_in_range = first <= candidate.clock <= last and _key_of(candidate) == key
                if not is_in_range or candidate.position >= reported_at:
                    break
                if theirs and not theirs.is_logged_in(
                    candidate.topic, candidate.qos, has_keep=has_keep_there
                ):
                    break
                count += 1
            if count:
                self.left_to[device] += count
                return count
        return 0

    @property
    def is_due(self) -> bool:
        """Whether to report before the next regular announcement. The margin allows for PUBACKs arriving in groups."""
        return self._unreported > UNREPORTED_MAX - IN_FLIGHT_MAX and self.has_others

    def next_report(self, *, everything: bool) -> ClockRanges:
        """Return the ranges for the next announcement, and start a new reporting interval."""
        latest, before = self._advanced
        self._advanced, self._unreported = ({}, latest), 0
        return self._own.ranges(latest | before, everything=everything) if self._others else {}

    def ranges(self) -> ClockRanges:
        """Return the ranges of all streams, for storing."""
        return self._own.ranges({}, everything=True)
