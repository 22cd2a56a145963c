"""Follows the messages of a session that can migrate: keeps its history, and skips what its client has had."""

from __future__ import annotations

import asyncio
import math
import secrets
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt.properties import take_block
from flockmq_broker.optional.migration.limits import (
    MEET_S,
    PAUSE_S_MAX,
)
from flockmq_broker.optional.migration.merging.history import GAPS_MAX, subtract
from flockmq_broker.optional.migration.merging.queued_global_ids import QueuedGlobalIds
from flockmq_broker.optional.migration.tap import collected_filters
from flockmq_broker.server.clients.queues.queued_message import HAS_PROPERTIES
from flockmq_broker.server.clients.sessions.delivery_tracker import DeliveryTracker

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.merging.history import SessionHistory, StreamGap
    from flockmq_broker.server.clients.queues.message_queue import QueuedMessage
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.ingress import MessageSource
    from flockmq_broker.storage.delivery_log.entry import GlobalId

_BURST_S: Final = 1.0
"""Subscriptions that follow each other within this time use at most two spans of the history. The span that they share
begins with the last of them, so a merge may repeat the messages in between."""


class SessionTracker(DeliveryTracker):
    """The history and the messages' global ids of one session. It is attached to the session until `close`."""

    def __init__(self, host: MigrationHost, session: Session, history: SessionHistory) -> None:
        self.history = history
        self.global_ids = QueuedGlobalIds(host, session)
        self.without_id_count = 0
        """The number of messages without a global id so far, such as jobs at QoS 2. No other session collects these."""
        self.connected_clock = 0
        """The hybrid clock at which the client last connected."""
        self._host, self._session = host, session
        self._subscribed_s = self._repair_began_s = self._repaired_s = -math.inf
        self._resume_timer: asyncio.TimerHandle | None = None
        self._resume_s = 0.0
        self._holes = tuple(filter(history.lacks, host.holes()))
        """The session's gaps that the mesh may still fill."""
        self._is_quiet = False
        """Whether no message has come since the last change of the filters."""
        self._is_burst_split = False
        """Whether the current burst of subscriptions has begun its second span."""
        self._is_store_due = False
        session.tracker = self
        host.router.global_id_users += 1
        self._follow_filters()

    def close(self) -> None:
        """Detach from the session, and delete the stored history."""
        self.resume()
        self.global_ids.close()
        self._session.tracker = None
        self._host.router.global_id_users -= 1
        self._host.store("history", self._session.client_id, None)

    def store(self) -> None:
        """Store the history."""
        self._is_store_due = False
        if self._session.tracker is self:
            self._host.store("history", self._session.client_id, self.history)

    def store_soon(self) -> None:
        """Store the history, once for all changes that are made together, such as a thousand new filters."""
        if not self._is_store_due:
            self._is_store_due = True
            asyncio.get_running_loop().call_soon(self.store)

    # Filters.

    def on_filter(self, topic_filter: str, epoch: int) -> None:
        """Record that a subscription was added, changed or removed while the session had an epoch."""
        is_subscribed = topic_filter in self._session.subscriptions
        if not is_subscribed:
            self.history.on_unsubscribed(topic_filter, epoch)
        self._holes = ()
        self._follow_filters()
        self._subscribed_s = time.monotonic() if is_subscribed else -math.inf
        self._is_quiet = True

    def _follow_filters(self) -> None:
        is_burst = time.monotonic() < self._subscribed_s + _BURST_S
        extends = is_burst and (self._is_quiet or self._is_burst_split)
        self._is_burst_split = is_burst and (self._is_burst_split or not extends)
        self.history.follow(
            collected_filters(self._session.subscriptions),
            self._host.vector(),
            extends=extends,
        )
        self.store_soon()

    # Gaps of the mesh.

    def on_gap(self, gap: StreamGap) -> None:
        """Record that the mesh has skipped messages, which the replica may have, and the mesh may deliver late."""
        self.history.miss(gap)
        self.history.unrepaired = (*self.history.unrepaired, gap)[-GAPS_MAX:]
        self._holes = (*self._holes, gap)[-GAPS_MAX:]
        self.store_soon()

    def on_given_up(self, gap: StreamGap) -> None:
        """Record that the mesh will never deliver the messages of a gap."""
        self._holes = subtract(self._holes, [gap])

    def note_filled(self) -> None:
        """Add the messages that have come late to the history. Call this only while the device is settled."""
        if self._holes and (filled := subtract(self._holes, self._host.holes())):
            self._holes = subtract(self._holes, filled)
            self.history.fill(collected_filters(self._session.subscriptions), filled)
            self.store_soon()

    # Merges.

    def drop_acknowledged(self) -> None:
        """Drop the queued messages that the client has had on another device. The log skips its own when it is read."""
        global_ids = self.global_ids.by_serial

        def is_wanted(message: QueuedMessage) -> bool:
            flags, topic_field, content, serial = message
            if (global_id := global_ids.get(serial)) is None:
                return True
            payload = content[take_block(content, 0)[1] :] if flags & HAS_PROPERTIES else content
            if is_repeat := self.is_acknowledged(topic_field[2:].decode(), payload, global_id):
                del global_ids[serial]
            return not is_repeat

        self._session.queue.keep(is_wanted)

    # Called by the broker: see `DeliveryTracker`.

    def admits(
        self, topic: str, payload: bytes, global_id: GlobalId, source: MessageSource | None
    ) -> bool:
        """Return whether the session gets a message from the mesh: not if it has had it on another device."""
        history, self._is_quiet = self.history, False
        if history.has_imported(topic, global_id) or history.is_acknowledged(topic, global_id):
            return self._is_current_value(topic, payload, global_id)
        if source is not None and source[2]:
            self._on_late(global_id)
        return True

    def is_acknowledged(self, topic: str, payload: bytes, global_id: GlobalId) -> bool:
        """Return whether the client has had a message of its backlog on another device, so that it is skipped."""
        is_repeat = self.history.is_acknowledged(topic, global_id)
        return is_repeat and not self._is_current_value(topic, payload, global_id)

    def has_imported(self, gap: StreamGap) -> bool:
        """Return whether the session has all its messages in a range of a stream from other devices."""
        filters = collected_filters(self._session.subscriptions)
        return bool(filters) and filters <= self.history.imported_filters(gap)

    def _is_current_value(self, topic: str, payload: bytes, global_id: GlobalId) -> bool:
        """Return whether a message is its topic's retained value. It is repeated, in case an older one came since."""
        value = self._host.mesh.retained.get(topic)
        return value is not None and (value.clock, value.payload) == (global_id[4], payload)

    def _on_late(self, global_id: GlobalId) -> None:
        """Pause while repair brings messages that are older than the connection.

        The client may have had these on the other side of a network partition, which the merge is about to show.
        """
        if self._session.output is None or global_id[4] > self.connected_clock:
            return
        now_s = time.monotonic()
        if now_s > self._repaired_s + PAUSE_S_MAX:
            self._repair_began_s = now_s
        self._repaired_s = now_s
        if now_s + MEET_S < self._repair_began_s + PAUSE_S_MAX:
            self.pause(MEET_S)

    def on_subscribed(self, topic_filter: str) -> None:
        """Give a subscription a new tag, so that an earlier UNSUBSCRIBE in another session does not end it."""
        self.history.on_subscribed(topic_filter, secrets.randbits(32))
        self.store_soon()

    def on_lost(self) -> None:
        """Begin the history anew, since it must not claim the messages that the session has lost."""
        self.history.collected = self.history.merged_revisions = ()
        self.history.is_partial = False
        self._follow_filters()

    def on_queued(self, serial: int, global_id: GlobalId | None) -> None:
        """Record the global id of a message that has entered the session's queue or window."""
        if global_id is None:
            self.without_id_count += 1
        else:
            self.global_ids.add(serial, global_id)

    # Pauses.

    def pause(self, seconds: float) -> None:
        """Hold the session's messages back for at least this long, or until `resume`."""
        loop = asyncio.get_running_loop()
        self._resume_s = max(self._resume_s, loop.time() + seconds)
        if self._resume_timer is None:
            self._host.router.pause(self._session)
            self._resume_timer = loop.call_later(seconds, self._resume_if_due, self._resume_s)

    def resume(self) -> None:
        """End the pause, if there is one."""
        if self._resume_timer is not None:
            self._resume_timer.cancel()
            self._resume_timer, self._resume_s = None, 0.0
            self._host.router.resume(self._session)

    def resume_after_late_messages(self) -> None:
        """End the pause, but no earlier than MEET_S after the last late message."""
        left_s = self._repaired_s + MEET_S - time.monotonic()
        if left_s <= 0:
            self.resume()
        elif self._resume_timer is not None:
            self._resume_timer.cancel()
            loop = asyncio.get_running_loop()
            self._resume_s = min(self._resume_s, loop.time() + left_s)
            self._resume_timer = loop.call_at(self._resume_s, self._resume_if_due, self._resume_s)

    def _resume_if_due(self, planned_s: float) -> None:
        if self._resume_s <= planned_s:
            self.resume()
        else:
            loop = asyncio.get_running_loop()
            self._resume_timer = loop.call_at(self._resume_s, self._resume_if_due, self._resume_s)
