"""The in-flight window: a session's QoS 1 and 2 messages that were sent and are not yet acknowledged.

The answer to a client's PINGREQ arrives behind all messages in flight, and a client that waits too long for it
reconnects. So unless the client names a Receive Maximum, the window is sized by its pace: it begins narrow, and each
time it fills, the time until that last message is acknowledged sets it to what the client handles in `inflight_s`.
A client that acknowledges in batches would wait for ever at the narrow window, so its connection ends the pacing.

Assumes: `limits` keeps the window far below 65,535 messages, so that a free packet id is found quickly. On failure: an
acknowledgement that matches no message is ignored.

Why not amqtt's: its table is emptied when the connection drops, so nothing is sent again.
"""

import time
from collections.abc import Callable, Iterator
from typing import Final

from flockmq_broker.mqtt.packets import (
    FLAG_DUP,
    PUBACK,
    PUBCOMP,
    PUBREC,
    PUBREL,
    encode_ack,
    publish_frame,
    split_publish,
)
from flockmq_broker.server.clients.queues.queued_message import (
    HAS_PROPERTIES,
    PUBLISH_FLAGS,
    convert_frame,
    encode_queued,
    restored_flags,
)
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.session_journal import Change, SessionJournal, StoredMessage

GROWTH_MAX: Final = 4
"""The factor by which the window may grow at once. A quick client has the widest after three round trips."""


class InFlightWindow:
    """Messages in flight, in the order in which they were first sent. A journal records each step."""

    __slots__ = (
        "_client_id",
        "_frames",
        "_is_paced",
        "_journal",
        "_limits",
        "_paced_max",
        "_timed_id",
        "_timed_s",
        "last_id",
        "messages_max",
        "mqtt5",
        "on_first_full",
        "serials",
        "shared",
        "size_bytes",
        "to_resend",
    )

    def __init__(
        self, limits: Limits, client_id: str = "", journal: SessionJournal | None = None
    ) -> None:
        self._limits = limits
        self.messages_max = limits.inflight_messages_max  # or fewer, if the client asks for it
        # The limit by the client's pace. Shared messages do not count: they have their own, and may take minutes.
        self._paced_max = self.messages_max
        self._is_paced = False
        # The packet id of the message that filled the window; 0: none is being timed.
        self._timed_id = 0
        self._timed_s = 0.0  # the monotonic time at which it was sent
        # Called once, when the paced window fills.
        self.on_first_full: Callable[[], None] | None = None
        self.mqtt5 = False  # the MQTT version in which the frames are encoded
        # By packet id: the acknowledgement callbacks of messages from shared subscriptions.
        self.shared: dict[int, Callable[[], None]] = {}
        self._client_id = client_id
        self._journal = journal
        # Journal serials by packet id, if the session is persistent.
        self.serials: dict[int, int] = {}
        # Encoded packets by packet id; None once the client has sent PUBREC and only the id is still in use.
        self._frames: dict[int, bytes | None] = {}
        # Packet ids to resend after a reconnect, in reverse order. This is a list, since a deque takes 0.7 KB per
        # client.
        self.to_resend: list[int] = []
        self.size_bytes = 0
        self.last_id = 0

    @property
    def count(self) -> int:
        """The number of messages in flight."""
        return len(self._frames)

    @property
    def has_room(self) -> bool:
        """Whether another message may be sent. An empty window has room for a message of any size."""
        return (
            len(self._frames) < self.messages_max
            and len(self._frames) - len(self.shared) < self._paced_max
            and self.size_bytes < self._limits.inflight_bytes_max
        )

    def client_connected(self, receive_maximum: int | None) -> None:
        """Size the window for a new connection, whose client may have named a Receive Maximum."""
        limits = self._limits
        self.messages_max = min(
            receive_maximum or limits.inflight_messages_max, limits.inflight_messages_max
        )
        self._is_paced = receive_maximum is None
        self._paced_max = limits.inflight_messages_min if self._is_paced else self.messages_max
        self._timed_id = 0

    def stop_pacing(self) -> None:
        """Open the window fully until the next connection."""
        self._is_paced, self._paced_max, self._timed_id = False, self.messages_max, 0

    def _follow_pace(self) -> None:
        """Resize the window, whose timed message has been acknowledged."""
        limits, taken_s = self._limits, time.monotonic() - self._timed_s
        factor = limits.inflight_s / max(taken_s, limits.inflight_s / GROWTH_MAX)
        paced = min(int(self._paced_max * factor), self.messages_max)
        self._paced_max, self._timed_id = max(paced, limits.inflight_messages_min), 0

    @property
    def is_empty(self) -> bool:
        """Whether the client has acknowledged everything."""
        return not self._frames

    @property
    def oldest_id(self) -> int:
        """The packet id of the oldest message, or else the next one."""
        return next(iter(self._frames), self.last_id % 65_535 + 1)

    def unfinished(self) -> list[tuple[int, tuple[int, bytes, bytes] | None]]:
        """Return the packet ids with their messages in queued form; the message is None if only PUBCOMP is missing.

        Messages of shared subscriptions are left out.
        """
        result: list[tuple[int, tuple[int, bytes, bytes] | None]] = []
        for packet_id, frame in self._frames.items():
            if frame is None:
                result.append((packet_id, None))
            elif packet_id not in self.shared:
                flags, topic_field, _, content = split_publish(frame)
                flags |= HAS_PROPERTIES if self.mqtt5 else 0
                result.append((packet_id, (flags, topic_field, content)))
        return result

    def topics(self) -> set[str]:
        """Return the topics of the messages that `unfinished` returns."""
        return {message[1][2:].decode() for _, message in self.unfinished() if message is not None}

    def keep(self, is_allowed: Callable[[str], bool]) -> None:
        """Treat the messages on other topics as received, so that they are not sent again."""
        for packet_id, message in self.unfinished():
            if message is not None and not is_allowed(message[1][2:].decode()):
                self.acknowledge(PUBACK, packet_id)
                self.acknowledge(PUBREC, packet_id)

    def send(
        self,
        flags: int,
        topic_field: bytes,
        payload: bytes,
        serial: int = 0,
        *,
        recorded: bool = True,
    ) -> bytes:
        """Put a message in flight and return its frame. `serial` is its number in the journal, if it was queued."""
        packet_id = self.last_id % 65_535 + 1
        while packet_id in self._frames:
            packet_id = packet_id % 65_535 + 1
        self.last_id = packet_id
        if self.mqtt5 or flags > PUBLISH_FLAGS:
            frame = encode_queued(flags, topic_field, payload, packet_id, mqtt5=self.mqtt5)
            flags &= PUBLISH_FLAGS | HAS_PROPERTIES  # a sent message no longer expires
        else:
            frame = publish_frame(flags, topic_field, payload, packet_id)
        self._frames[packet_id] = frame
        self.size_bytes += len(frame)
        is_full = len(self._frames) - len(self.shared) >= self._paced_max
        if is_full and recorded and self._is_paced and not self._timed_id:
            self._timed_id, self._timed_s = packet_id, time.monotonic()
            if (on_full := self.on_first_full) is not None:
                self.on_first_full = None
                on_full()
        if (journal := self._journal) is not None and recorded:
            sent = journal.next_serial()
            if serial:
                journal.record("sent", self._client_id, serial, packet_id, sent)
            else:
                serial = journal.next_serial()
                values = (self._client_id, serial, packet_id, sent, flags, topic_field, payload)
                journal.record("queue", *values)
            self.serials[packet_id] = serial
        return frame

    def acknowledge(self, packet_type: int, packet_id: int) -> None:
        """Handle a PUBACK, PUBREC or PUBCOMP."""
        if packet_id not in self._frames:
            return
        frame = self._frames[packet_id]
        qos = 2 if frame is None else frame[0] >> 1 & 3
        if packet_type == PUBREC and qos == 2 and frame is not None:
            self._frames[packet_id] = None
            self.size_bytes -= len(frame)
            if self._journal is not None:
                self._journal.record("received", self._client_id, self.serials[packet_id])
        elif (packet_type == PUBACK and qos == 1) or (packet_type == PUBCOMP and frame is None):
            del self._frames[packet_id]
            if packet_id == self._timed_id:
                self._follow_pace()
            self.size_bytes -= 0 if frame is None else len(frame)
            if self._journal is not None and (serial := self.serials.pop(packet_id, 0)):
                self._journal.record("done", self._client_id, serial)
            if self.shared and (acknowledged := self.shared.pop(packet_id, None)) is not None:
                acknowledged()

    def send_shared(
        self, flags: int, topic_field: bytes, payload: bytes, acknowledged: Callable[[], None]
    ) -> bytes:
        """Put a shared subscription's message in flight and return its frame. The subscription stores the message."""
        frame = self.send(flags, topic_field, payload, recorded=False)
        self.shared[self.last_id] = acknowledged
        return frame

    def take_back_shared(self) -> None:
        """Drop the in-flight messages of shared subscriptions, which are redelivered to other members."""
        taken, self.shared = self.shared, {}
        for packet_id in taken:
            self.acknowledge(PUBACK, packet_id)

    def hold_released(self, packet_id: int) -> bool:
        """Keep a free packet id in use until its PUBCOMP, in a persistent session. Return whether it was free."""
        if packet_id in self._frames or self._journal is None:
            return False
        serial = self.serials[packet_id] = self._journal.next_serial()
        self._frames[packet_id] = None
        self._journal.record("queue", self._client_id, serial, packet_id, serial, 0, b"", b"")
        return True

    def restore(self, message: StoredMessage) -> None:
        """Restore a message that was in flight before a restart."""
        packet_id = self.last_id = message.packet_id
        frame = None
        if message.flags:
            content = message.topic_field, message.payload
            flags = restored_flags(message.flags)
            frame = encode_queued(flags, *content, packet_id, mqtt5=self.mqtt5)
            self.size_bytes += len(frame)
        self._frames[packet_id] = frame
        self.serials[packet_id] = message.serial

    def use_version(self, *, mqtt5: bool) -> None:
        """Re-encode the in-flight messages if the client has changed its MQTT version."""
        if mqtt5 == self.mqtt5:
            return
        self.mqtt5 = mqtt5
        for packet_id, frame in self._frames.items():
            if frame is not None:
                self._frames[packet_id] = converted = convert_frame(frame, mqtt5=mqtt5)
                self.size_bytes += len(converted) - len(frame)

    def changes(self) -> list[Change]:
        """Return journal changes that recreate all in-flight messages, as if they had just been sent."""
        result: list[Change] = []
        assert self._journal is not None, "only persistent sessions are described"
        for packet_id, message in self.unfinished():
            flags, topic_field, payload = message or (0, b"", b"")
            serial, sent = self.serials[packet_id], self._journal.next_serial()
            values = (self._client_id, serial, packet_id, sent, flags, topic_field, payload)
            result.append(("queue", values))
        return result

    def restart(self, packet_bytes_max: int) -> list[bytes]:
        """Return the PUBREL packets for a client that reconnects. `resend` returns its PUBLISH packets (4.4).

        Messages that exceed the client's new maximum packet size are treated as acknowledged.
        """
        for packet_id, frame in list(self._frames.items()):
            if frame is not None and len(frame) > packet_bytes_max:
                for packet_type in (PUBACK, PUBREC, PUBCOMP):
                    self.acknowledge(packet_type, packet_id)
        self.to_resend = [
            packet_id for packet_id, frame in self._frames.items() if frame is not None
        ]
        self.to_resend.reverse()
        return [
            encode_ack(PUBREL, packet_id)
            for packet_id, frame in self._frames.items()
            if frame is None
        ]

    def resend(self) -> Iterator[bytes]:
        """Yield PUBLISH packets to send again, as many at once as the client accepts."""
        messages_max = min(self.messages_max, self._paced_max)
        while self.to_resend and len(self._frames) - len(self.to_resend) < messages_max:
            frame = self._frames.get(self.to_resend.pop())
            if frame is not None:
                yield bytes((frame[0] | FLAG_DUP,)) + frame[1:]
