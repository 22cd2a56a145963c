"""A session's history: which messages it has collected, and which of them its client has had on other devices.

Both are unions of spans, so two histories merge by concatenation. A history may leave messages out, which causes
repeats, but it never claims one wrongly, which would cause a loss. So a history that outgrows its limits forgets.

This module reads no clock and does no I/O.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

from msgspec import Meta, Struct
from msgspec.structs import replace

from flockmq_broker.mesh.wire.bundle import START, Position, Stream
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.optional.migration.checkpoints import VersionVector, covers
from flockmq_broker.optional.migration.limits import FILTER_CHANGES_MAX, MERGED_REVISIONS_MAX
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.storage.delivery_log.entry import GlobalId

SPANS_MAX: Final = 12
"""Spans in each list of a history. A session gets one for each burst of subscriptions, and a few with each merge."""
GAPS_MAX: Final = 32
"""Gaps in one span. The value is an estimate."""

StreamGap: TypeAlias = tuple[Stream, Position, Position]
"""The bundles of a stream after the first position, up to the second."""


@lru_cache(4096)
def matches_any(filters: frozenset[str], topic: str) -> bool:
    """Return whether a topic matches one of the filters."""
    return any(topic_matcher(topic_filter)(topic) for topic_filter in filters)


def exclude(vector: VersionVector, global_id: GlobalId) -> None:
    """Lower a version vector so that it ends before a message's bundle."""
    if (stream := global_id[:2]) in vector:
        vector[stream] = min(vector[stream], (global_id[2], global_id[3] - 1))


def overlaps(gap: StreamGap, other: StreamGap) -> bool:
    """Return whether two gaps have bundles in common."""
    return gap[0] == other[0] and max(gap[1], other[1]) < min(gap[2], other[2])


def subtract(gaps: Iterable[StreamGap], others: Iterable[StreamGap]) -> tuple[StreamGap, ...]:
    """Return the parts of some gaps that are not in others."""
    left = list(gaps)
    for other in others:
        cut = [gap for gap in left if overlaps(gap, other)]
        parts = [
            part
            for at, after, upto in cut
            for part in ((at, after, other[1]), (at, other[2], upto))
        ]
        left = [gap for gap in left if gap not in cut] + [
            part for part in parts if part[1] < part[2]
        ]
    return tuple(left)


def is_in_gaps(global_id: GlobalId, gaps: Iterable[StreamGap]) -> bool:
    """Return whether a message is in one of these gaps."""
    return any(
        stream == global_id[:2] and after < global_id[2:4] <= upto for stream, after, upto in gaps
    )


class Span(Struct, array_like=True, frozen=True):
    """The messages that match some filters, between two version vectors."""

    filters: frozenset[str]
    after: VersionVector
    upto: VersionVector | None = None
    """None while the span is open, since its session goes on collecting."""
    gaps: Annotated[tuple[StreamGap, ...], Meta(max_length=GAPS_MAX)] = ()
    """The messages in between that the session has missed."""

    def has(self, topic: str, global_id: GlobalId) -> bool:
        """Return whether a message is in the span."""
        stream, at = global_id[:2], global_id[2:4]
        return (
            (self.upto is None or at <= self.upto.get(stream, START))
            and at > self.after.get(stream, START)
            and not (self.gaps and is_in_gaps(global_id, self.gaps))
            and matches_any(self.filters, topic)
        )

    def encloses(self, other: Span) -> bool:
        """Return whether the span has all bundles of another, whatever their filters are."""
        ends_later = self.upto is None or (other.upto is not None and covers(self.upto, other.upto))
        return ends_later and covers(other.after, self.after) and set(self.gaps) <= set(other.gaps)

    def cut_at(self, vector: VersionVector) -> Span:
        """Return the part of the span up to a version vector."""
        if self.upto is not None:
            vector = {
                stream: min(at, vector[stream])
                for stream, at in self.upto.items()
                if stream in vector
            }
        return replace(self, upto=vector)

    def without(self, gap: StreamGap) -> Span:
        """Return the span without the messages of a gap."""
        gaps, after = [*self.gaps, gap], self.after
        if gap[1] == START or len(gaps) > GAPS_MAX:
            stream, _, upto = gaps.pop(-1 if gap[1] == START else 0)
            after = after | {stream: max(upto, after.get(stream, START))}
        return replace(self, after=after, gaps=tuple(gaps))


Spans: TypeAlias = Annotated[tuple[Span, ...], Meta(max_length=SPANS_MAX)]


class SessionHistory(Struct, array_like=True):
    """The history of one session. It is stored, replicated and migrated with the session."""

    collected: Spans = ()
    """The messages that wait in the session, or that its client has acknowledged."""
    acknowledged: Spans = ()
    """Messages that the client has acknowledged on other devices. They are skipped if they still wait or arrive."""
    unsubscribed: dict[int, int] = {}
    """By hash of a filter that the client has ended: the epoch of that, so that no older session brings it back."""
    merges: Annotated[int, Meta(ge=0, lt=1 << 62)] = 0
    """The number of merges so far."""
    clean_epoch: int = 0
    """The epoch at which the client began the session with a clean start, which discards older sessions; else 0."""
    awaited: dict[int, str] = {}
    """By lineage: the owner that may have messages which this session lacks, as it has used an incomplete replica."""
    is_partial: bool = False
    """Whether the session is older than its history, since it came from an earlier release."""
    unrepaired: tuple[StreamGap, ...] = ()
    """The gaps whose messages the session's replica may have, and has not been asked for."""
    subscription_tags: dict[int, int] = {}
    """By hash of a filter: a random tag of the last SUBSCRIBE to it. As in an observed-remove set, an UNSUBSCRIBE in
    another session ends only the subscription with the tag that it has seen."""
    former_key: tuple[int, int] | None = None
    """The key that the session had before its client's role changed, and the epoch of that change."""
    merged_revisions: Annotated[
        tuple[tuple[str, int], ...], Meta(max_length=MERGED_REVISIONS_MAX)
    ] = ()
    """The device and revision of each session or replica that this session has recently absorbed, so that a repeated
    merge does not take messages without a global id twice."""

    def has_collected(self, topic: str, global_id: GlobalId) -> bool:
        """Return whether a message is in the session, is done, or will be collected when it arrives."""
        return any(span.has(topic, global_id) for span in self.collected)

    def has_imported(self, topic: str, global_id: GlobalId) -> bool:
        """Return whether a message that arrives now was collected on another device already."""
        spans = self.collected  # closed spans come first, and most sessions have none
        return bool(spans and spans[0].upto is not None) and any(
            span.upto is not None and span.has(topic, global_id) for span in spans
        )

    def imported_filters(self, gap: StreamGap) -> frozenset[str]:
        """Return the filters for which a whole range of a stream was collected on another device."""
        stream, after, upto = gap
        return frozenset(
            topic_filter
            for span in self.collected
            if span.upto is not None
            and span.after.get(stream, START) <= after
            and upto <= span.upto.get(stream, START)
            and not any(overlaps(gap, missed) for missed in span.gaps)
            for topic_filter in span.filters
        )

    def is_acknowledged(self, topic: str, global_id: GlobalId) -> bool:
        """Return whether the client has acknowledged a message on another device."""
        spans = self.acknowledged
        return bool(spans) and any(span.has(topic, global_id) for span in spans)

    def follow(self, filters: frozenset[str], vector: VersionVector, *, extends: bool) -> None:
        """Record that the session collects for exactly these filters, from a version vector on.

        Args:
            filters: The filters at QoS 1 and 2, without shared subscriptions.
            vector: The device's version vector.
            extends: Whether new filters share the newest open span, which then begins later.
        """
        closed = [span for span in self.collected if span.upto is not None]
        opened = [
            replace(span, filters=span.filters & filters)
            for span in self.collected
            if span.upto is None and span.filters & filters
        ]
        if new := filters.difference(*(span.filters for span in opened)):
            if opened and (extends or len(opened) >= SPANS_MAX // 2):
                new |= opened.pop().filters
            opened.append(Span(new, vector))
        self.collected = _limited([*closed, *opened])

    def has_ended(self, topic_filter: str, after_epoch: int) -> bool:
        """Return whether the client has unsubscribed from a filter since its session had an epoch."""
        return self.unsubscribed.get(text_hash(topic_filter), -1) > after_epoch

    def on_subscribed(self, topic_filter: str, tag: int) -> None:
        """Record a SUBSCRIBE under a new tag."""
        self.subscription_tags = _with_newest(self.subscription_tags, text_hash(topic_filter), tag)
        self.unsubscribed = _without(self.unsubscribed, text_hash(topic_filter))

    def on_unsubscribed(self, topic_filter: str, epoch: int) -> None:
        """Record an UNSUBSCRIBE that came while the session had an epoch."""
        self.unsubscribed = _with_newest(self.unsubscribed, text_hash(topic_filter), epoch)

    def ended_in(self, other: SessionHistory, topic_filter: str) -> int | None:
        """Return the epoch at which another session has ended this session's subscription to a filter, or None."""
        hashed = text_hash(topic_filter)
        tag = self.subscription_tags.get(hashed)
        is_same = tag is not None and tag == other.subscription_tags.get(hashed)
        return other.unsubscribed.get(hashed) if is_same else None

    def fill(self, filters: frozenset[str], filled: Iterable[StreamGap]) -> None:
        """Record that a session with these filters has got the messages of gaps after all."""
        filled = list(filled)
        self.collected = tuple(
            replace(span, gaps=gaps)
            if span.filters <= filters and len(gaps := subtract(span.gaps, filled)) <= GAPS_MAX
            else span
            for span in self.collected
        )

    def within(self, gaps: Iterable[StreamGap]) -> SessionHistory:
        """Return the history of only the messages in some gaps."""
        spans = [
            replace(
                span.cut_at({stream: upto}),
                after={stream: max(after, span.after.get(stream, START))},
            )
            for stream, after, upto in gaps
            for span in self.collected
        ]
        return SessionHistory(_limited(spans))

    def miss(self, gap: StreamGap) -> None:
        """Record that the session's device has skipped some messages."""
        self.collected = tuple(
            span.without(gap) if span.upto is None else span for span in self.collected
        )

    def assumed_whole(self) -> SessionHistory:
        """Return the history to compare with a session of the same lineage, which has the same beginning."""
        if not self.is_partial or self.awaited:
            return self
        spans = (
            span if span.upto is not None else replace(span, after={}) for span in self.collected
        )
        return replace(self, collected=tuple(spans))

    def add_merged(self, device: str, revision: int) -> None:
        """Record that the session has absorbed a revision of the session or replica on a device."""
        others = [merged for merged in self.merged_revisions if merged != (device, revision)]
        self.merged_revisions = (*others, (device, revision))[-MERGED_REVISIONS_MAX:]

    def stop_awaiting(self, line: int) -> None:
        """Record that no more messages are expected from a lineage."""
        self.awaited = {
            other_line: owner for other_line, owner in self.awaited.items() if other_line != line
        }

    def lacks(self, gap: StreamGap) -> bool:
        """Return whether some of these messages are in a gap of the session."""
        return any(overlaps(gap, own_gap) for span in self.collected for own_gap in span.gaps)

    def up_to(self, vector: VersionVector) -> tuple[Span, ...]:
        """Return the collected messages up to a version vector."""
        return tuple(span.cut_at(vector) for span in self.collected)

    def add_collected(self, spans: Iterable[Span]) -> None:
        """Record that the session has taken over the messages of closed spans."""
        self.collected = _limited([*spans, *self.collected])

    def add_acknowledged(self, spans: Iterable[Span]) -> None:
        """Record that the client has acknowledged the messages of closed spans."""
        self.acknowledged = _limited([*self.acknowledged, *spans])


def _without(changes: dict[int, int], hashed: int) -> dict[int, int]:
    """Return a copy without one filter. The copies of a history share its dicts, so these are never changed."""
    return {filter_hash: value for filter_hash, value in changes.items() if filter_hash != hashed}


def _with_newest(changes: dict[int, int], hashed: int, value: int) -> dict[int, int]:
    """Return a copy with a new value for one filter, and with only the FILTER_CHANGES_MAX newest values."""
    return dict([*_without(changes, hashed).items(), (hashed, value)][-FILTER_CHANGES_MAX:])


def _limited(spans: list[Span]) -> tuple[Span, ...]:
    """Return the last SPANS_MAX spans, without those that are empty or part of another."""
    widest: list[Span] = []
    for span in spans:
        is_empty = span.upto is not None and covers(span.after, span.upto)
        if not is_empty and not any(_is_part(span, of=other) for other in widest):
            widest = [*(other for other in widest if not _is_part(other, of=span)), span]
    return tuple(widest[-SPANS_MAX:])


def _is_part(span: Span, *, of: Span) -> bool:
    """Return whether a span adds nothing to another. An open span does not replace a closed one: see `has_imported`."""
    is_alike = (span.upto is None) == (of.upto is None)
    return is_alike and span.filters <= of.filters and of.encloses(span)
