"""A message that waits until a member of a shared subscription has acknowledged it."""

from __future__ import annotations

from dataclasses import dataclass, field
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


@dataclass(slots=True, eq=False)
class SharedMessage:
    """One message of a shared subscription, with the device that is responsible for handing it out."""

    message_id: MessageId
    flags: int  # as in `queues/queued_message.py`, without HAS_PROPERTIES
    topic_field: bytes
    payload: bytes
    forwarded_properties: bytes  # MQTT 5 properties
    # Whether only local members may get it: it has no origin in the mesh, or its topic stays on this device.
    is_local: bool = field(init=False)
    responsible: str = UNASSIGNED  # the device that hands it out; empty if no member is connected
    claimed: int = 0  # the hybrid clock at which that device claimed it; 0: unclaimed
    is_offered: bool = False  # whether that device was given it, and has not claimed it yet
    reported: int = 0  # the hybrid clock at which this device last claimed it
    attempt: int = 0  # the number of devices that were chosen and failed to hand it out
    was_accepted: bool = False  # whether it has waited for a member, or was sent to one
    was_copied: bool = False  # whether this device has sent a copy without claiming it
    received_s: float = 0.0  # the monotonic time since which this device holds it
    check_s: float = 0.0  # when to check it again; 0: not planned
    serial: int = 0  # journal serial; 0: not stored
    # The arrival time by this device's hybrid clock, which may differ from the origin's; 0: before the last start.
    arrived: int = 0

    def __post_init__(self) -> None:
        self.is_local = (
            not self.message_id[0] or classify(self.topic_field[2:].decode()).route is Route.LOCAL
        )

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
