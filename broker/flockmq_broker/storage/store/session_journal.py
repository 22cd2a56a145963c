"""Records the changes of persistent sessions, so that they can be stored and restored.

Decides: what is stored of a session (that it exists, its filters, its QoS 1 and 2 messages with their state, and the
QoS 2 ids that the client has not released), and in which form. The node takes the changes once per turn, and stores
them together with the mesh's before anything is written to a client. So a message is both passed in its stream and
queued in its sessions, or neither. Subscribers' acknowledgements are synced within 5 s. After a power cut a message may
therefore be repeated with DUP, which QoS 1 allows and QoS 2 recognises.

Assumes: sessions report each change as it happens. On failure: changes that could not be stored are dropped, and the
next batch describes all sessions in full. So nothing accumulates while a disk is full.

A client's will is stored as the only message of a pseudo-session with a NUL in its name (`wills/registry.py`). Of a
replay of retained messages, only the fact that it is running is recorded; it starts again after a restart.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.storage.delivery_log.store_interface import LogChanges

Change = tuple[str, tuple[object, ...]]
"""The name of a method of `tables/sessions.py`, and its arguments."""

# Serials count up from here, or down for messages that are put in front, with room for a trillion either way.
FIRST_SERIAL: Final = 1 << 40


class StoredMessage(NamedTuple):
    """A QoS 1 or 2 message of a session. Without flags, the client has received it and only PUBCOMP is missing."""

    serial: int
    packet_id: int  # 0: not sent yet
    flags: int
    topic_field: bytes
    payload: bytes
    sent: int = 0  # sort key for the order in which in-flight messages were sent


class StoredSession(NamedTuple):
    """A persistent session, or a will, as it was stored."""

    client_id: str
    replaying: bool  # whether retained messages were still being sent
    filters: dict[str, int]
    messages: list[StoredMessage]  # first those in flight, as they were sent; then the queue
    incoming: set[int]
    expiry_s: int = NEVER_S  # the session expiry interval
    left_s: int = 0  # wall time at which its client left; 0: it was connected, or that is unknown


def is_will(name: str) -> bool:
    """Return whether a stored session's name is that of a will. Names of shared subscriptions begin with a NUL."""
    return "\0" in name and not name.startswith("\0")


class SessionChanges(NamedTuple):
    """The changes of a turn, in order."""

    whole: bool  # a full snapshot of all sessions, which replaces everything stored before
    binding: bool  # a reply depends on the changes, so they must be as durable as an acknowledged publish
    changes: list[Change]
    log: LogChanges | None = None  # the changes of the delivery log


class SessionJournal:
    """The changes of all sessions of one broker since they were last taken."""

    def __init__(self, on_expired: Callable[[str, int, int], None] | None = None) -> None:
        self.binding = False
        self.changes: list[Change] = []
        self.whole = False
        self.on_expired: Callable[[str, int, int], None] = on_expired or (lambda *_: None)
        """Called with the session name and serial of an expired message, and by how many ms it is overdue."""
        self.last_serial = FIRST_SERIAL
        self._front = FIRST_SERIAL

    def record(self, verb: str, *values: object) -> None:
        """Record a change."""
        self.changes.append((verb, values))

    def replace(self, messages: Iterable[Change]) -> None:
        """Overwrite messages that are already stored."""
        for verb, values in messages:
            # Delete first. Otherwise `PendingSessions` would not know that the database may have the message, and would
            # never delete it there.
            self.changes += (("done", values[:2]), (verb, values))

    def next_serial(self) -> int:
        """Return a serial above all others."""
        self.last_serial += 1
        return self.last_serial

    def next_front_serial(self) -> int:
        """Return a serial below all others."""
        self._front -= 1
        return self._front

    def reserve_serials(self, messages: Iterable[StoredMessage]) -> None:
        """Move the counters past the serials of restored messages."""
        for message in messages:
            self.last_serial = max(self.last_serial, message.serial, message.sent)
            self._front = min(self._front, message.serial)

    def take(
        self, everything: Callable[[], list[Change]], log: LogChanges | None = None
    ) -> SessionChanges | None:
        """Return and clear the changes; None if there are none. `everything` supplies a full snapshot if one is due."""
        if not self.changes and not self.whole and log is None:
            self.binding = False
            return None
        changes = everything() if self.whole else self.changes
        taken = SessionChanges(self.whole, self.binding, changes, log)
        self.changes, self.whole, self.binding = [], False, False
        return taken

    def on_store_failed(self) -> None:
        """Note that the changes taken last could not be stored."""
        self.whole = True
