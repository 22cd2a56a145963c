"""The MQTT 5 user property `at_ms`, by which a message that comes late says when it was made."""

from typing import Final

from flockmq_broker.mqtt.properties import USER_PROPERTY

__all__ = ["TIME_NAME", "TIME_PROPERTY", "with_time"]

TIME_NAME: Final = "at_ms"
TIME_PROPERTY: Final = bytes((USER_PROPERTY, 0, len(TIME_NAME))) + TIME_NAME.encode()
"""How the encoded property begins."""


def with_time(properties: bytes, at_ms: int) -> bytes:
    """Return encoded properties with the time. One that the publisher has set stays."""
    if TIME_PROPERTY in properties:
        return properties
    text = b"%d" % at_ms
    return properties + TIME_PROPERTY + len(text).to_bytes(2, "big") + text
