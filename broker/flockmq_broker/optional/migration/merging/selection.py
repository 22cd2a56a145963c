"""Selects the messages that a session takes from another session of its client, and infers what the client has had.

A message is taken unless the session has collected it, too. The client has acknowledged what the other session has
collected and no longer has: in each stream, everything before the first and after the last message that waits.

A message may have no global id, as after a kill or an upgrade. It is left out if the session has collected all
that the other one has, as after a migration. The session's own copy of it may still wait, and is then recognised by its
topic and payload, so that it does not count as acknowledged. This module reads no clock and does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.pieces import PIECES_MAX, is_large
from flockmq_broker.optional.migration.checkpoints import covers
from flockmq_broker.optional.migration.merging.history import matches_any

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.merging.history import SessionHistory
    from flockmq_broker.storage.delivery_log.entry import GlobalId, LogEntry

WITHOUT_ID_MAX: Final = 20_000
"""How many messages without a global id a merge recognises by their content, in 2 MB. A kill leaves at most a session's
window and queue without global ids."""


class MergeSelection:
    """The decisions of one merge.

    Args:
        own: The history of the session that continues.
        other: The history of the session that it absorbs.
        cut: The version vector of the other session's device at the snapshot of its backlog.
        filters: The filters of the session that continues, before the merge.
        ended: The other session's filters that the client has unsubscribed from.
        is_same_lineage: Whether the two sessions have a common beginning.
        is_repeated: Whether this revision of the other session was merged before, but could not be released. Its
            messages without a global id are then left out, since the earlier merge has taken them.
    """

    def __init__(
        self,
        own: SessionHistory,
        other: SessionHistory,
        cut: VersionVector,
        filters: frozenset[str],
        ended: frozenset[str],
        *,
        is_same_lineage: bool,
        is_repeated: bool,
    ) -> None:
        self._own = own.assumed_whole() if is_same_lineage else own
        self._other, self._cut = other, cut
        self._filters, self._ended, self._is_repeated = filters, ended, is_repeated
        self._other_spans = other.up_to(cut)
        self._is_unknown = other.is_partial and not is_same_lineage
        """Whether the other session may have any message from before its history."""
        self._waiting: dict[Stream, tuple[Position, Position]] = {}
        """By stream: the bundles from the other session's first waiting message to its last, as (after, up to)."""
        self._is_exact = True
        """False if a message that was left out has no known place in `_waiting`."""
        self._hashes_without_id: set[int] = set()
        """The content hashes of the messages without a global id that were left out as already collected."""
        self._enclosed: dict[str, bool] = {}

    def takes(self, entry: LogEntry, vector: VersionVector, *, is_current: bool) -> bool:
        """Return whether to take the next message of the other session.

        Args:
            entry: The message.
            vector: This device's version vector.
            is_current: Whether the message's payload is its topic's retained value on this device.
        """
        topic, global_id = entry.topic, entry.global_id
        if global_id is not None:
            is_needed = self._is_needed(entry, global_id, vector)
        elif self._is_repeated:
            is_needed = self._is_exact = False
        elif self._is_unknown:
            is_needed = True
        elif entry.retained and (is_current or not entry.payload):
            # The merge repeats a topic's current value. A subscription brings no deletion.
            is_needed = not (entry.payload and matches_any(self._filters, topic))
        else:
            is_needed = not (covers(vector, self._cut) and self._is_enclosed(topic))
            if not is_needed:
                self._note_without_id(entry)
        is_wanted = matches_any(self._filters, topic) or not matches_any(self._ended, topic)
        return is_needed and is_wanted

    @property
    def needs_own_backlog(self) -> bool:
        """Whether `protect_own_copy` must see every message that waits in the session before `commit`."""
        return self._is_exact and bool(self._hashes_without_id)

    def protect_own_copy(self, entry: LogEntry) -> None:
        """Do not count a message as acknowledged if it equals one without a global id in the other session."""
        if _content_hash(entry) not in self._hashes_without_id:
            return
        if entry.global_id is None:
            self._is_exact = False
        else:
            self._note_waiting(entry, entry.global_id)

    def commit(self, own: SessionHistory, *, has_lost: bool, is_repair: bool) -> None:
        """Add the other history to the session's own.

        A message that the other session no longer has is not acknowledged if it `has_lost` some, or in a repair.
        """
        other = self._other
        own.merges += 1
        own.add_acknowledged(other.acknowledged)
        if not has_lost:
            own.add_collected(self._other_spans)
        if self._is_exact and not (has_lost or is_repair):
            spans = self._other_spans
            for stream, (after, upto) in self._waiting.items():
                spans = tuple(span.without((stream, after, upto)) for span in spans)
            own.add_acknowledged(spans)

    def _is_needed(self, entry: LogEntry, global_id: GlobalId, vector: VersionVector) -> bool:
        topic = entry.topic
        if self._other.is_acknowledged(topic, global_id):
            return False
        self._note_waiting(entry, global_id)
        stream, at = global_id[:2], global_id[2:4]
        # A message that has not arrived here may never come, so it is taken unless an earlier merge has brought it.
        if stream in vector and at <= vector[stream]:
            return not self._own.has_collected(topic, global_id)
        return not self._own.has_imported(topic, global_id)

    def _note_waiting(self, entry: LogEntry, global_id: GlobalId) -> None:
        stream, at = global_id[:2], global_id[2:4]
        # The global id of a large message names the piece that completed it, which may differ between devices.
        margin = PIECES_MAX * is_large(entry.payload)
        before, last = (at[0], max(0, at[1] - 1 - margin)), (at[0], at[1] + margin)
        after, upto = self._waiting.get(stream, (before, last))
        self._waiting[stream] = min(after, before), max(upto, last)

    def _note_without_id(self, entry: LogEntry) -> None:
        if len(self._hashes_without_id) < WITHOUT_ID_MAX:
            self._hashes_without_id.add(_content_hash(entry))
        else:
            self._is_exact = False

    def _is_enclosed(self, topic: str) -> bool:
        """Return whether the session has collected all messages on a topic that the other one has."""
        if topic not in self._enclosed:
            own = [span for span in self._own.collected if matches_any(span.filters, topic)]
            other = [span for span in self._other_spans if matches_any(span.filters, topic)]
            self._enclosed[topic] = bool(other) and all(
                any(span.encloses(other_span) for span in own) for other_span in other
            )
        return self._enclosed[topic]


def _content_hash(entry: LogEntry) -> int:
    """Return a hash of a message's topic and payload. A collision causes a repeat, but no loss."""
    return hash((entry.topic, entry.payload))
