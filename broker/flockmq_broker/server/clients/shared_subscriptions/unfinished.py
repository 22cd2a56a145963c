"""Holds the unfinished messages of a shared subscription in memory, counts them, and stores them in the journal."""

from __future__ import annotations

import time
from itertools import islice
from typing import TYPE_CHECKING

from flockmq_broker.server.clients.queues.message_queue import DESCRIBED_AT_ONCE
from flockmq_broker.server.clients.queues.queued_message import (
    EXPIRES_SHIFT,
    has_expired,
    overdue_ms,
    shift_expiry,
)
from flockmq_broker.topics.obsolete import find_obsolete

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId
    from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage
    from flockmq_broker.storage.store.session_journal import Change, SessionJournal


class UnfinishedTotal:
    """Counts the unfinished messages of all shared subscriptions of one broker."""

    def __init__(self) -> None:
        self.messages = self.size_bytes = 0


class UnfinishedMessages:
    """The unfinished messages of one shared subscription. The registry limits their total.

    Args:
        name: `$share/{name}/{filter}`.
        total: Counts the messages of all subscriptions.
        journal: Stores the messages if a member has a persistent session.
    """

    def __init__(self, name: str, total: UnfinishedTotal, journal: SessionJournal) -> None:
        self.by_id: dict[MessageId, SharedMessage] = {}
        """The messages, oldest first. Only `add` and `remove` change this table."""
        self.size_bytes = 0
        """The total size of the messages."""
        self.is_stored = False
        """Whether new messages are stored, since a member has a persistent session."""
        self._stored_as = f"\0{name}"
        """The session name under which the messages are stored. No client id begins with NUL."""
        self._total = total
        self._journal = journal

    def add(self, message: SharedMessage) -> None:
        """Hold a message, and store it if that is needed and it was not restored from the journal."""
        self.by_id[message.message_id] = message
        size_bytes = message.size_bytes
        self.size_bytes += size_bytes
        self._total.messages += 1
        self._total.size_bytes += size_bytes
        if self.is_stored:
            self._store(message)

    def remove(self, message_id: MessageId) -> bool:
        """Drop a message, also from the journal. Return False if this device does not have it."""
        message = self.by_id.pop(message_id, None)
        if message is None:
            return False
        size_bytes = message.size_bytes
        self.size_bytes -= size_bytes
        self._total.messages -= 1
        self._total.size_bytes -= size_bytes
        if message.serial:
            self._journal.record("done", self._stored_as, message.serial)
        return True

    def note_if_expired(self, message: SharedMessage) -> bool:
        """Return whether a message has expired. The caller must then drop it."""
        if not has_expired(message.flags):
            return False
        if message.serial:
            self._journal.on_expired(self._stored_as[1:], message.serial, overdue_ms(message.flags))
        return True

    def obsolete(self) -> list[SharedMessage]:
        """Return those of flockmq's own messages that have expired, or that a later one supersedes."""
        messages, now_s = list(self.by_id.values()), time.monotonic()
        queue = [
            (message.topic_field[2:].decode(), message.payload, now_s - message.received_s)
            for message in messages
        ]
        return [messages[index] for index in sorted(find_obsolete(queue))]

    def postpone(self, last_serial: int, by_ms: int) -> None:
        """Let the stored messages up to a serial expire later."""
        for message in self.by_id.values():
            if 0 < message.serial <= last_serial:
                message.flags = shift_expiry(message.flags, by_ms)

    def start_storing(self) -> None:
        """Store the unfinished messages, and all that follow."""
        if not self.is_stored:
            self.is_stored = True
            for message in self.by_id.values():
                self._store(message)

    def changes(self) -> list[Change]:
        """Return journal changes that recreate all stored messages, for use after a failed commit."""
        return [
            ("queue", self._stored(message)) for message in self.by_id.values() if message.serial
        ]

    def expiring(self) -> Iterator[list[Change]]:
        """Yield batches of journal changes for the stored messages that expire. They may change between batches."""
        expiring = iter(
            [message for message in self.by_id.values() if message.flags >> EXPIRES_SHIFT]
        )
        while chunk := list(islice(expiring, DESCRIBED_AT_ONCE)):
            yield [
                ("queue", self._stored(message))
                for message in chunk
                if message.serial and self.by_id.get(message.message_id) is message
            ]

    def _store(self, message: SharedMessage) -> None:
        if not message.serial:
            message.serial = self._journal.next_serial()
            self._journal.record("queue", *self._stored(message))

    def _stored(self, message: SharedMessage) -> tuple[object, ...]:
        return (self._stored_as, message.serial, 0, 0, *message.stored())
