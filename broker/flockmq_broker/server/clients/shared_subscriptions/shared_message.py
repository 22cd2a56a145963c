"""A message that waits until a member of a shared subscription has acknowledged it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt.properties import take_block, with_length
from flockmq_broker.server.clients.queues.queued_message import (
    HAS_PROPERTIES,
    restored_flags,
    stored_flags,
)
from flockmq_broker.topics.contract import Route, classify

if TYPE_CHECKING:
    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId
    from flockmq_broker.storage.store.session_journal import StoredMessage

UNASSIGNED: Final = "?"
"""Placeholder for the responsible device while none has been chosen."""
ANYBODY: Final = "*"
"""Placeholder for the responsible device of a refused message, which any device may claim (`refusals.py`)."""
_CLOCK_BYTES: Final = 8


class SharedMessage:
    """One message of a shared subscription, with the device that is responsible for handing it out."""

    __slots__ = (
        "arrived",
        "attempt",
        "check_s",
        "claimed",
        "flags",
        "forwarded_properties",
        "is_local",
        "is_offered",
        "message_id",
        "payload",
        "received_s",
        "reported",
        "responsible",
        "serial",
        "topic_field",
        "was_accepted",
        "was_copied",
    )

    def __init__(
        self,
        message_id: MessageId,
        flags: int,
        topic_field: bytes,
        payload: bytes,
        forwarded_properties: bytes,
    ) -> None:
        self.message_id = message_id
        self.flags = flags  # as in `queues/queued_message.py`, without HAS_PROPERTIES
        self.topic_field = topic_field
        # Whether only local members may get it: it has no origin in the mesh, or its topic stays on this device.
        self.is_local = not message_id[0] or classify(topic_field[2:].decode()).route is Route.LOCAL
        self.payload = payload
        self.forwarded_properties = forwarded_properties  # MQTT 5 properties
        self.responsible = (
            UNASSIGNED  # the device that hands it out; empty if no member is connected
        )
        self.claimed = 0  # the hybrid clock at which that device claimed it; 0: unclaimed
        self.is_offered = False  # whether that device was given it, and has not claimed it yet
        self.reported = 0  # the hybrid clock at which this device last claimed it
        self.attempt = 0  # the number of devices that were chosen and failed to hand it out
        self.was_accepted = False  # whether it has waited for a member, or was sent to one
        self.was_copied = False  # whether this device has sent a copy without claiming it
        self.received_s = 0.0  # the monotonic time since which this device holds it
        self.check_s = 0.0  # when to check it again; 0: not planned
        self.serial = 0  # journal serial; 0: not stored
        # The arrival time by this device's hybrid clock, which may differ from the origin's; 0: before the last start.
        self.arrived = 0

    @property
    def qos(self) -> int:
        """The QoS with which the message was published."""
        return self.flags >> 1 & 3

    @property
    def size_bytes(self) -> int:
        """The size of the message, as it counts towards the limits."""
        return len(self.topic_field) + len(self.payload) + len(self.forwarded_properties)

    def stored(self) -> tuple[int, bytes, bytes]:
        """Return flags, topic field and content for the journal. The content begins with the message's id."""
        origin, clock = self.message_id
        name = origin.encode()
        head = bytes((len(name),)) + name + clock.to_bytes(_CLOCK_BYTES, "big")
        content = head + with_length(self.forwarded_properties) + self.payload
        return stored_flags(self.flags | HAS_PROPERTIES), self.topic_field, content

    @classmethod
    def restored(cls, stored: StoredMessage) -> SharedMessage:
        """Return the message that was stored in this form."""
        content = stored.payload
        end = 1 + content[0]
        message_id = (
            content[1:end].decode(),
            int.from_bytes(content[end : end + _CLOCK_BYTES], "big"),
        )
        forwarded_properties, start = take_block(content, end + _CLOCK_BYTES)
        flags = restored_flags(stored.flags) & ~HAS_PROPERTIES
        message = cls(message_id, flags, stored.topic_field, content[start:], forwarded_properties)
        message.serial = stored.serial
        return message
