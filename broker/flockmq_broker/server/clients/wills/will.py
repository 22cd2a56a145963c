"""A client's will as a device keeps it in memory and in the store."""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final, NamedTuple, Protocol

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.mqtt.packets import FLAG_RETAIN, string_field
from flockmq_broker.mqtt.properties import take_block, with_length
from flockmq_broker.server.clients.queues.queued_message import HAS_PROPERTIES
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.wills.client_notice import LostConnection
from flockmq_broker.storage.store.session_journal import StoredSession

_DELAY_SHIFT: Final = 8
"""Bit position of the will delay in the flags of a stored will."""


class RegisteredWill(NamedTuple):
    """A will and the client that registered it."""

    # The session name; for a neighbour's client, prefixed with the neighbour and a NUL.
    session: str
    client_id: str
    will: Will
    keep_alive_s: int
    serial: int  # in the journal
    number: int = 0  # the will's id, by which devices recognise duplicate publishes
    restored: bool = False  # loaded from the store at the last start
    # The client's connection, if any; a program in this process has none.
    output: SessionOutput | None = None
    connected: int = 0  # the hybrid clock when its client connected
    lost: int = 0  # the hybrid clock when the client was last seen; 0: before the start
    connected_s: float | None = None  # the monotonic time when its client connected here
    # A monotonic time after which the client was not seen on its connection.
    last_seen_s: float = 0.0
    salt: int = 0  # part of the will's id, since serials start again after a restart

    @property
    def key(self) -> str:
        """The will's key in messages between devices. It is the same wherever the client connects."""
        text = f"{self.client_id}\0{self.will.topic}"
        return blake2b(text.encode(), digest_size=16).hexdigest()

    @property
    def hashes(self) -> tuple[int, int]:
        """The hashes of the client id and of the will topic."""
        return text_hash(self.client_id), text_hash(self.will.topic)

    def connection(self, now_s: float) -> LostConnection:
        """Describe the will's connection for a query."""
        age_ms = None if self.connected_s is None else int((now_s - self.connected_s) * 1000)
        return LostConnection(self.number, int((now_s - self.last_seen_s) * 1000), age_ms)

    @property
    def neighbour(self) -> str:
        """The lost neighbour from which the will was taken over; empty if the client was connected here."""
        return self.session.partition("\0")[0] if "\0" in self.session else ""

    @property
    def stored_as(self) -> str:
        """The session name under which the will is stored. No client id can contain a NUL."""
        return f"{self.session}\0{self.client_id}"

    @property
    def stored(self) -> tuple[str, int, int, int, int, bytes, bytes]:
        """The stored form: the only message of a pseudo-session that no client can have."""
        will = self.will
        flags, content = will.qos << 1 | will.retained | will.delay_s << _DELAY_SHIFT, will.payload
        if will.properties:
            flags |= HAS_PROPERTIES
            content = with_length(will.properties) + content
        topic_field = string_field(will.topic)
        return (
            self.stored_as,
            self.serial,
            self.keep_alive_s,
            self.salt,
            flags,
            topic_field,
            content,
        )


def read_stored(stored: StoredSession) -> Iterator[RegisteredWill]:
    """Yield the single will of a stored pseudo-session. Only wills of neighbours' clients are stored with an id."""
    session, _, client_id = stored.client_id.rpartition("\0")
    number = int(session.split("\0")[1]) if "\0" in session else 0
    for serial, keep_alive_s, flags, topic_field, payload, salt in stored.messages:
        forwarded_properties, start = take_block(payload, 0) if flags & HAS_PROPERTIES else (b"", 0)
        will = Will(
            topic_field[2:].decode(),
            payload[start:],
            flags >> 1 & 3,
            bool(flags & FLAG_RETAIN),
            forwarded_properties,
            flags >> _DELAY_SHIFT,
        )
        yield RegisteredWill(
            session, client_id, will, keep_alive_s, serial, number, restored=True, salt=salt
        )


class WillRules(Protocol):
    """The rules of amqtt's port for the wills of its clients: see `TopicBridge`."""

    def has_will(self, registration: RegisteredWill) -> bool:
        """Return whether the rules apply to a will."""

    def keeps_will(self, registration: RegisteredWill) -> bool:
        """Return whether a will must not be replicated."""

    def publish_will(self, registration: RegisteredWill) -> None:
        """Publish a will to which the rules apply."""
