"""Handles the acknowledgements of QoS 1 and 2 on one connection, in both directions.

The client's PUBACK, PUBREC and PUBCOMP free places in its session's send window. The server's own acknowledgements are
only queued here: `queues/replies.py` writes them once their messages are stored.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import client_packets, packets, tolerant
from flockmq_broker.mqtt.reason_codes import (
    PACKET_IDENTIFIER_NOT_FOUND,
    RECEIVE_MAXIMUM_EXCEEDED,
    SUCCESS,
    UNSPECIFIED_ERROR,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mqtt.client_packets import ConnectOptions
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.limits import Limits


class Acknowledgements:
    """Reads and encodes acknowledgements in the client's version of MQTT, and applies them to its session."""

    def __init__(self, router: Router, limits: Limits) -> None:
        self._router = router
        self._writes = router.writes
        self._limits = limits
        self._options: ConnectOptions | None = None
        self._is_tolerant = False

    def set_dialect(self, options: ConnectOptions | None, *, is_tolerant: bool) -> None:
        """Note the client's MQTT 5 options, if any, and whether `mqtt/tolerant.py` parses its packets."""
        self._options, self._is_tolerant = options, is_tolerant

    # For messages from the client.

    def acknowledge(self, session: Session, qos: int, packet_id: int, code: int = SUCCESS) -> None:
        """Queue the PUBACK or PUBREC of a publish. Only MQTT 5 can report a refusal; other clients see a success."""
        packet_type = packets.PUBACK if qos == 1 else packets.PUBREC
        if code == SUCCESS:
            session.replies.acknowledge(packet_type, packet_id)
        elif session.mqtt5:
            if qos == 2:
                session.replies.note_rejected(
                    packet_id, session.remark, self._limits.incoming_qos2_max
                )
            encode = partial(packets.encode_ack, packet_type, packet_id, code)
            session.replies.reject(self.with_remark(session, encode))
        else:
            session.remark = ""
            session.replies.acknowledge(packet_type, packet_id)
        self._writes.touch(session)

    def is_duplicate(self, session: Session, packet_id: int, flags: int) -> bool:
        """Return whether a QoS 2 message is a duplicate.

        Raises:
            MalformedPacket: The message is new, and too many earlier ones are unreleased.
        """
        session.replies.free_if_inherited(packet_id, is_resent=bool(flags & packets.FLAG_DUP))
        incoming = session.replies.incoming
        if packet_id not in incoming and len(incoming) >= self._limits.incoming_qos2_max:
            reason = "too many QoS 2 messages without releasing them"
            raise MalformedPacket(reason, RECEIVE_MAXIMUM_EXCEEDED)
        return packet_id in incoming

    def on_pubrel(self, session: Session, body: bytes) -> None:
        """Free the packet id of a QoS 2 message, and queue the PUBCOMP, which repeats the reason of a refusal."""
        packet_id = self._read_acknowledgement(session, body)[0]
        reason = session.replies.rejected.get(packet_id)
        if reason is None or not session.mqtt5:
            session.replies.release(packet_id)
        else:
            session.remark = reason
            encode = partial(
                packets.encode_ack, packets.PUBCOMP, packet_id, PACKET_IDENTIFIER_NOT_FOUND
            )
            session.replies.reply_when_durable(self.with_remark(session, encode))
        self._writes.touch(session)

    def with_remark(self, session: Session, encode: Callable[..., bytes]) -> bytes:
        """Encode an answer, with the session's reason string if the client accepts one (3.1.2-29, 3.4.2-2, 3.9.2-1)."""
        remark, session.remark, options = session.remark, "", self._options
        if remark and options is not None and options.wants_problem_information:
            packet = encode(reason=remark)
            if len(packet) <= options.packet_bytes_max:
                return packet
        return encode()

    # For messages to the client.

    def on_puback(self, session: Session, body: bytes) -> None:
        """Complete the delivery of a QoS 1 message."""
        packet_id = body[0] << 8 | body[1] if len(body) == 2 else 0  # the common case
        packet_id = packet_id or self._read_acknowledgement(session, body)[0]
        if session.on_acknowledgement(packets.PUBACK, packet_id):
            self._writes.touch(session)

    def on_pubrec(self, session: Session, body: bytes) -> None:
        """Note that the client has received or refused a QoS 2 message."""
        packet_id, code = self._read_acknowledgement(session, body)
        session.on_acknowledgement(packets.PUBREC, packet_id, failed=code >= UNSPECIFIED_ERROR)
        self._writes.touch(session)

    def on_pubcomp(self, session: Session, body: bytes) -> None:
        """Complete the delivery of a QoS 2 message."""
        packet_id = self._read_acknowledgement(session, body)[0]
        was_full = not session.window.has_room
        if session.on_acknowledgement(packets.PUBCOMP, packet_id):
            self._writes.touch(session)
        # A work queue is done with a QoS 2 job once it is sent, so it does not notice the free slot.
        if was_full and not session.waiting:
            self._router.shared_subscriptions.hand_out()

    def _read_acknowledgement(self, session: Session, body: bytes) -> tuple[int, int]:
        if self._is_tolerant:
            return tolerant.packet_id(body), SUCCESS
        return client_packets.read_acknowledgement(body, mqtt5=session.mqtt5)
