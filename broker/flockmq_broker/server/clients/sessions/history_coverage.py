"""Knows from when on the delivery log has every message that `[store] keep` asks for.

The past begins later than a client asks if `keep` is shorter, if `keep` or a filter of `keep_topics` is new, or if the
log has lost messages. These times are stored as the notes of the log's cursor, so they survive a restart.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.values.durations import duration_text
from flockmq_broker.mqtt.topic_filters import covers, overlap
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.topics.topic_names import asks_for_past

if TYPE_CHECKING:
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.log import DeliveryLog

logger = get_logger(__name__)


class _Notes(msgspec.Struct, array_like=True):
    """The stored times, in ms since 1970."""

    since_ms: dict[str, int]
    """By filter: since when its messages have been kept."""
    keep_s: float
    lost_ms: int = 0
    """When the newest lost message was logged; 0 if none is lost."""
    cause: str = ""


class HistoryCoverage:
    """Says for which topics, and since when, this device's log has all past messages.

    Args:
        log: The delivery log.
        cursor: The open cursor of these messages.
        filters: The valid filters whose messages are kept.
    """

    def __init__(self, log: DeliveryLog, cursor: LogCursor, filters: list[str]) -> None:
        _warn_of_mistakes(filters)
        self.cursor = cursor
        self._clock = log.entries.clock
        now_ms = self._clock.now_ms()
        before = cursor.read_notes(_Notes) or _first_notes(log, cursor, filters)
        # If `keep` was shorter until this start, older messages are gone.
        oldest_ms = now_ms - int(before.keep_s * 1000) if before.keep_s < cursor.keep_s else 0
        since_ms = {
            topic_filter: max(oldest_ms, min([now_ms, *_times_for(topic_filter, before.since_ms)]))
            for topic_filter in filters
        }
        self._notes = _Notes(since_ms, cursor.keep_s, min(before.lost_ms, now_ms), before.cause)
        cursor.store_notes(self._notes)
        cursor.on_lost = self._on_lost

    def has_some_of(self, topic_filter: str) -> bool:
        """Return whether the messages of any topic that matches a filter are kept."""
        return any(overlap(topic_filter, logged_filter) for logged_filter in self._notes.since_ms)

    def describe_gaps(self, topic_filter: str, seconds: float) -> str:
        """Say why the last `seconds` of a filter's past are incomplete; return an empty text if they are complete."""
        notes, now_ms, gaps = self._notes, self._clock.now_ms(), []
        from_ms = now_ms - int(min(seconds, notes.keep_s) * 1000)
        since_ms = min(_times_for(topic_filter, notes.since_ms), default=None)
        if since_ms is None:
            gaps.append("`keep_topics` in [store] has only some of these topics")
        if since_ms is not None and since_ms > max(from_ms, notes.lost_ms):
            gaps.append(
                f"this device began to keep these messages only {_rounded(now_ms - since_ms)} ago"
            )
        elif notes.lost_ms >= from_ms:
            age = _rounded(now_ms - notes.lost_ms)
            gaps.append(f"messages from {age} ago and before may be missing, as {notes.cause}")
        elif seconds > notes.keep_s:
            gaps.append(f"this device keeps only the last {duration_text(notes.keep_s)}")
        return "; ".join(gaps)

    def _on_lost(self, to_ms: int, cause: LossCause) -> None:
        if to_ms > self._notes.lost_ms:
            self._notes.lost_ms, self._notes.cause = to_ms, cause.value
            self.cursor.store_notes(self._notes)


def _warn_of_mistakes(filters: list[str]) -> None:
    """Warn of valid filters that hardly match what they were meant for."""
    for topic_filter in filters:
        if "*" in topic_filter:
            advice = "* is not a wildcard; write + for one level, or # for all below"
            logger.warning("keep_topics in [store] has %r, but %s", topic_filter, advice)
        elif asks_for_past(topic_filter):
            logger.warning(
                "keep_topics in [store] has %r; write the filter without $past, as in home/#",
                topic_filter,
            )


def _first_notes(log: DeliveryLog, cursor: LogCursor, filters: list[str]) -> _Notes:
    """Return the notes of a new cursor, or of one from release 0.4.0, whose past begins with its oldest message."""
    notes = _Notes(dict.fromkeys(filters, cursor.since_ms) if cursor.waiting else {}, cursor.keep_s)
    for loss in log.losses:
        if (loss.kind, loss.name) == (CursorKind.PAST, cursor.name):
            notes.lost_ms, notes.cause = loss.to_ms, loss.cause
    return notes


def _times_for(topic_filter: str, since_ms: dict[str, int]) -> list[int]:
    """Return the times of the logged filters that have all topics of a filter."""
    return [
        at_ms for logged_filter, at_ms in since_ms.items() if covers(logged_filter, topic_filter)
    ]


def _rounded(age_ms: int) -> str:
    """Write an age in whole seconds, minutes or hours, with at least two digits for the latter."""
    unit_s = 3600 if age_ms >= 36_000_000 else 60 if age_ms >= 600_000 else 1
    return duration_text(max(1, age_ms // 1000 // unit_s) * unit_s)
