"""The queue of a session's QoS 1 and 2 messages that wait for its in-flight window.

The queue holds only the head of the backlog: when it is full, later messages go to the delivery log
(`routing/backlogs.py`). A client's lag is the growth of its queue beyond its shortest length since it connected.
"""

import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import itemgetter

from flockmq_broker.server.clients.queues.queued_message import (
    EXPIRES_SHIFT,
    has_expired,
    overdue_ms,
    restored_flags,
    shift_expiry,
    stored_flags,
)
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.session_journal import (
    FIRST_SERIAL,
    Change,
    SessionJournal,
    StoredMessage,
)

# Memory of Python objects for each queued message (measured), so that a limit in bytes also limits empty messages.
OVERHEAD_BYTES = 180

# Messages that are turned into journal changes between two checks of the time slice. They take 0.8 ms (measured).
DESCRIBED_AT_ONCE = 100

# A queue is refilled from the log when it falls to 1/20 of its limit: 500 messages, which last while the log is read.
REFILL_DIVISOR = 20

_SERIAL = itemgetter(3)

SessionMessage = tuple[int, bytes, bytes]  # flags, topic field, content: see `queued_message.py`
QueuedMessage = tuple[int, bytes, bytes, int]  # a SessionMessage and its journal serial, or 0


class MessageQueue:
    """The waiting messages. Take them from `messages`, and then call `remove`."""

    def __init__(self, client_id: str, limits: Limits, journal: SessionJournal | None) -> None:
        self.messages: deque[QueuedMessage] = deque()
        self.size_bytes = 0
        # Monotonic time since which the queue is non-empty; 0: before the start.
        self._since_s = 0.0
        self._client_id = client_id
        self._limits = limits
        self._journal = journal
        self._messages_min = 0  # the shortest length since the client connected
        self._bytes_min = 0

    def add(self, flags: int, topic_field: bytes, content: bytes, *, front: bool = False) -> None:
        """Add a message, and store it if the session is persistent."""
        if not self.messages:
            self._since_s = time.monotonic()
        serial = 0
        if (journal := self._journal) is not None:
            serial = journal.next_front_serial() if front else journal.next_serial()
            stored = stored_flags(flags)
            journal.record("queue", self._client_id, serial, 0, 0, stored, topic_field, content)
        add = self.messages.appendleft if front else self.messages.append
        add((flags, topic_field, content, serial))
        self.size_bytes += len(content) + OVERHEAD_BYTES

    def put_back(self, retained: list[SessionMessage]) -> None:
        """Put unsent retained messages at the front, replacing earlier ones on the same topics."""
        topics = {topic_field for _, topic_field, _ in retained}
        others: list[QueuedMessage] = []
        while self.messages and 0 < self.messages[0][3] < FIRST_SERIAL:  # put back earlier
            message = self.messages.popleft()
            if message[1] in topics:
                self.remove(message[2], message[3])
            else:
                others.append(message)
        self.messages.extendleft(reversed(others))
        for flags, topic_field, content in reversed(retained):
            self.add(flags, topic_field, content, front=True)

    def remove(self, content: bytes, serial: int = 0) -> None:
        """Account for a message that was taken from `messages`. Pass its `serial` if it is dropped, not sent."""
        self.size_bytes -= len(content) + OVERHEAD_BYTES
        if serial and self._journal is not None:
            self._journal.record("done", self._client_id, serial)

    def keep(self, is_wanted: Callable[[QueuedMessage], bool]) -> None:
        """Drop all other messages."""
        for _ in range(len(self.messages)):
            message = self.messages.popleft()
            if is_wanted(message):
                self.messages.append(message)
            else:
                self.remove(message[2], message[3])

    # Limits.

    @property
    def since_ms(self) -> int:
        """Wall time since which messages have been waiting; 0 if since before the start."""
        return int((time.time() - time.monotonic() + self._since_s) * 1000) if self._since_s else 0

    def client_connected(self) -> None:
        """Measure growth from now on."""
        self._messages_min, self._bytes_min = len(self.messages), self.size_bytes

    def note_length(self) -> None:
        """Update the shortest length, after messages were sent."""
        self._messages_min = min(self._messages_min, len(self.messages))
        self._bytes_min = min(self._bytes_min, self.size_bytes)

    def backlog(self) -> float:
        """Return the queue's growth relative to the lag threshold. Above 1, the client lags."""
        return max(
            (len(self.messages) - self._messages_min) / self._limits.lag_messages,
            (self.size_bytes - self._bytes_min) / self._limits.lag_bytes,
        )

    @property
    def is_full(self) -> bool:
        """Whether later messages must wait in the log."""
        return (
            len(self.messages) >= self._limits.queue_messages_max
            or self.size_bytes >= self._limits.queue_bytes_max
        )

    @property
    def is_short(self) -> bool:
        """Whether the queue is short enough to be refilled from the log."""
        return (
            len(self.messages) <= self._limits.queue_messages_max // REFILL_DIVISOR
            and self.size_bytes <= self._limits.queue_bytes_max // REFILL_DIVISOR
        )

    def drop_expired(self) -> bool:
        """Drop the messages that have expired, and return whether there were any."""
        before = len(self.messages)
        self.keep(lambda message: not self.note_if_expired(message[0], message[3]))
        return len(self.messages) < before

    def note_if_expired(self, flags: int, serial: int) -> bool:
        """Return whether a message has expired. The caller must then drop it."""
        if not has_expired(flags):
            return False
        if serial > FIRST_SERIAL and self._journal is not None:
            self._journal.on_expired(self._client_id, serial, overdue_ms(flags))
        return True

    def postpone(self, last_serial: int, by_ms: int) -> None:
        """Let the messages up to a serial expire later. Retained messages that were put back keep their time."""
        for _ in range(len(self.messages)):
            flags, topic_field, content, serial = self.messages.popleft()
            if FIRST_SERIAL < serial <= last_serial:
                flags = shift_expiry(flags, by_ms)
            self.messages.append((flags, topic_field, content, serial))

    def drop_older_half(self) -> int:
        """Drop the older half of the queue, and return the number of dropped messages."""
        dropped = (len(self.messages) + 1) // 2
        for _ in range(dropped):
            _, _, content, serial = self.messages.popleft()
            self.remove(content, serial)
        return dropped

    # Storage.

    def restore(self, message: StoredMessage) -> None:
        """Add a message as it was stored."""
        flags = restored_flags(message.flags)
        self.messages.append((flags, message.topic_field, message.payload, message.serial))
        self.size_bytes += len(message.payload) + OVERHEAD_BYTES

    def changes(self) -> list[Change]:
        """Return journal changes that recreate all messages, for use after a failed commit."""
        return self._describe(self.messages)

    def expiring(self) -> Iterator[list[Change]]:
        """Yield batches of journal changes for the messages that expire. The queue may change between batches."""
        last = 0  # the messages are in the order of their serials
        while True:
            start = bisect_right(self.messages, last, key=_SERIAL)
            batch = list(islice(self.messages, start, start + DESCRIBED_AT_ONCE))
            if not batch:
                return
            last = batch[-1][3]
            yield self._describe(message for message in batch if message[0] >> EXPIRES_SHIFT)

    def _describe(self, messages: Iterable[QueuedMessage]) -> list[Change]:
        return [
            ("queue", (self._client_id, serial, 0, 0, stored_flags(flags), topic_field, content))
            for flags, topic_field, content, serial in messages
        ]
