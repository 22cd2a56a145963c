"""Records every published message and whether it was acknowledged. Checkers compare the devices with this record.

A message is identified by the serial number at the start of its payload; a deletion, which has no payload, by its
stamp. A message is acknowledged when its bundle is on its device's disk at the end of a turn.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.bundle import decode_body, decode_header
from flockmq_broker.mesh.wire.pieces import PIECES_TOPIC, join, read_piece
from sim.watcher import CrashKind, PublishedMessage, Watcher

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent, MeshChanges
    from flockmq_broker.mesh.wire.bundle import Message, Position
    from flockmq_broker.mesh.wire.pieces import Piece

__all__ = ["Ledger"]

SERIAL_BYTES_MAX: Final = 20
"""Length of the payload prefix that is searched for the serial number. Payloads are up to 200,000 bytes long."""


class Ledger(Watcher):
    """All messages of a simulation, by serial number."""

    def __init__(self) -> None:
        self.messages: list[PublishedMessage] = []
        self._deletions: dict[tuple[str, str, int], PublishedMessage] = {}
        """By origin, topic and stamp; with stamp 0 the newest deletion of the topic."""
        self._unsynced: dict[str, list[PublishedMessage]] = {}
        self._begun: dict[tuple[str, int], list[tuple[Piece, Position]]] = {}
        """By origin and lane: the pieces of a large message that are stored so far, with their positions."""
        self._event: DeliveryEvent | None = None
        self._event_records: list[PublishedMessage | None] = []

    @property
    def next_serial(self) -> int:
        """The serial number of the next message."""
        return len(self.messages) + 1

    def payload(self, size_bytes: int) -> bytes:
        """Return a payload of about this size for the next message."""
        text = b"%d " % self.next_serial
        return text.ljust(size_bytes, b".")

    def find(self, origin: str, message: Message) -> PublishedMessage | None:
        """Return the record of a received message, or None if it was never published."""
        if not message.payload:
            held = self._deletions.get((origin, message.topic, 0))
            return self._deletions.get((origin, message.topic, message.clock), held)
        serial = message.payload[:SERIAL_BYTES_MAX].partition(b" ")[0]
        if not serial.isdigit() or not 0 < int(serial) <= len(self.messages):
            return None
        record = self.messages[int(serial) - 1]
        return record if (record.origin, record.topic) == (origin, message.topic) else None

    def find_all(self, event: DeliveryEvent) -> list[PublishedMessage | None]:
        """Return the records of an event's messages. They are looked up once, since all checkers ask for them."""
        if event is not self._event:
            self._event = event
            self._event_records = [self.find(event.origin, row) for row in event.messages]
        return self._event_records

    def published(self, now_ns: int, message: PublishedMessage) -> None:
        """Record a published message."""
        self.messages.append(message)
        if message.deletes:
            for stamp in (0, message.clock):
                self._deletions[message.origin, message.topic, stamp] = message

    def committed(self, now_ns: int, device: str, changes: MeshChanges) -> None:
        """Mark stored messages as acknowledged, and record deletions whose stamps were corrected."""
        for topic, entry in changes.retained.items():
            if entry is None or entry.payload or entry.origin != device:
                continue
            if (held := self._deletions.get((device, topic, 0))) is not None:
                self._deletions.setdefault((device, topic, entry.clock), held)
        for own in changes.own:
            if not own.body:
                continue  # it had expired when it was given a new position
            rows = decode_body(decode_header(own.head), own.body)
            positions = [(own.lane, own.position)]
            if rows[0].topic == PIECES_TOPIC:
                piece, begun = read_piece(rows[0].payload), self._begun
                if not piece.number:
                    begun[device, own.lane] = []
                stored = begun.setdefault((device, own.lane), [])
                if piece.number == len(stored):  # otherwise its stamp was corrected
                    stored.append((piece, own.position))
                if len(stored) < piece.total or piece.number + 1 < piece.total:
                    continue
                rows = [join([each for each, _ in stored])]
                positions = [(own.lane, position) for _, position in stored]
            for row in rows:
                message = self.find(device, row)
                if message is not None:
                    message.acknowledged = True
                    message.positions += positions
                    self._unsynced.setdefault(device, []).append(message)

    def checkpointed(self, device: str) -> None:
        """Mark the device's commits so far as surviving a power cut."""
        self._unsynced.pop(device, None)

    def booted(self, now_ns: int, device: str) -> None:
        """Treat a boot as a checkpoint, because it syncs the disk."""
        self._unsynced.pop(device, None)

    def died(self, now_ns: int, device: str, how: CrashKind) -> None:
        """Mark the messages that were lost with the disk."""
        if how is CrashKind.POWER:
            for message in self._unsynced.pop(device, []):
                message.forgotten = True
        elif how is CrashKind.DISK:
            for message in self.messages:
                message.forgotten |= message.origin == device
