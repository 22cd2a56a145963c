"""Encodes queued messages for the MQTT version of the client that they are sent to.

A queued message is (flags, topic field, content). Bits 0 to 3 of the flags are those of the PUBLISH. With
HAS_PROPERTIES the content begins with MQTT 5 properties and their length, followed by the payload. The bits from
EXPIRES_SHIFT on hold the expiry time in ms: monotonic time in memory, and wall time in the store.
"""

import time
from typing import Final

from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.mqtt.packets import publish_frame, split_publish
from flockmq_broker.mqtt.properties import take_block, with_length
from flockmq_broker.storage.store.session_journal import StoredSession, is_will

PUBLISH_FLAGS: Final = 0x0F
HAS_PROPERTIES: Final = 0x10
WAS_RETAINED: Final = 0x20
"""Marks a message that was published as retained."""
EXPIRES_SHIFT: Final = 8
_KIND: Final = PUBLISH_FLAGS | HAS_PROPERTIES | WAS_RETAINED
_BIAS_MS: Final = 1 << 42
"""139 years. They are added to the monotonic time, so that expiry times from before the boot are positive, too."""


def now_ms() -> int:
    """Return the monotonic time in milliseconds."""
    return time.monotonic_ns() // 1_000_000 + _BIAS_MS


def expires_flags(properties: bytes) -> int:
    """Return the flag bits with the expiry time of a message with these properties; 0 if it does not expire."""
    lifetime_ms = expiry_ms(properties)
    return now_ms() + lifetime_ms << EXPIRES_SHIFT if lifetime_ms else 0


def left_ms(flags: int) -> int:
    """Return the milliseconds until a message expires, at least 1; 0 if it does not expire."""
    expires_ms = flags >> EXPIRES_SHIFT
    return max(1, expires_ms - now_ms()) if expires_ms else 0


def has_expired(flags: int) -> bool:
    """Return whether a message has expired."""
    return 0 < flags >> EXPIRES_SHIFT <= now_ms()


def overdue_ms(flags: int) -> int:
    """Return the milliseconds since an expired message has expired."""
    return now_ms() - (flags >> EXPIRES_SHIFT)


def encode_queued(
    flags: int, topic_field: bytes, content: bytes, packet_id: int, *, mqtt5: bool
) -> bytes:
    """Encode a queued message as a PUBLISH."""
    if mqtt5 and flags < 1 << EXPIRES_SHIFT:
        block = b"" if flags & HAS_PROPERTIES else b"\0"
        return publish_frame(flags & PUBLISH_FLAGS, topic_field, content, packet_id, block)
    kind, block, payload = flags & PUBLISH_FLAGS, b"", content
    if flags & HAS_PROPERTIES:
        block, start = take_block(content, 0)
        payload = content[start:]
    if not mqtt5:
        return publish_frame(kind, topic_field, payload, packet_id)
    if expires_ms := flags >> EXPIRES_SHIFT:
        block = reduce_expiry(block, expiry_ms(block) - (expires_ms - now_ms()))
    return publish_frame(kind, topic_field, payload, packet_id, with_length(block))


def convert_frame(frame: bytes, *, mqtt5: bool) -> bytes:
    """Re-encode a PUBLISH of the other MQTT version, for a client that has changed its version."""
    flags, topic_field, packet_id, content = split_publish(frame)
    if not mqtt5:
        flags |= HAS_PROPERTIES
    return encode_queued(flags, topic_field, content, packet_id, mqtt5=mqtt5)


def reduce_frame_expiry(frame: bytes, expires: int) -> bytes:
    """Subtract the time that an MQTT 5 PUBLISH has waited. `expires` are its flags from `expires_flags`."""
    flags, topic_field, packet_id, content = split_publish(frame)
    return encode_queued(
        flags | HAS_PROPERTIES | expires, topic_field, content, packet_id, mqtt5=True
    )


def stored_flags(flags: int) -> int:
    """Convert flags for storage: the expiry time becomes wall time."""
    if flags < 1 << EXPIRES_SHIFT:  # fast path: most messages do not expire
        return flags
    return shift_expiry(flags, time.time_ns() // 1_000_000 - now_ms())


def restored_flags(flags: int) -> int:
    """Convert stored flags back to monotonic time. A message that expired while the device was off expires at once."""
    return shift_expiry(flags, now_ms() - time.time_ns() // 1_000_000)


def postpone_expiries(stored: StoredSession, step_ms: int) -> StoredSession:
    """Return a stored session whose expiry times follow a forward step that the wall clock has made since.

    A backward step is ignored, since the newest times may have been stored after it. Messages then expire later.
    """
    if step_ms <= 0 or is_will(stored.client_id):  # the flags of a will hold its delay
        return stored
    messages = [
        message._replace(flags=shift_expiry(message.flags, step_ms)) for message in stored.messages
    ]
    return stored._replace(messages=messages)


def shift_expiry(flags: int, by_ms: int) -> int:
    """Return the flags with a later expiry time, if they have one."""
    expires_ms = flags >> EXPIRES_SHIFT
    return flags & _KIND | max(1, expires_ms + by_ms) << EXPIRES_SHIFT if expires_ms else flags
