"""The MQTT 5 user property `at_ms`: the original publish time of a message that is delivered late."""

from typing import Final

from flockmq_broker.mqtt.properties import USER_PROPERTY

TIME_NAME: Final = "at_ms"
TIME_PROPERTY: Final = bytes((USER_PROPERTY, 0, len(TIME_NAME))) + TIME_NAME.encode()
"""The prefix of the encoded property: its identifier and name."""


def with_time(properties: bytes, at_ms: int) -> bytes:
    """Append `at_ms` to encoded properties, unless the publisher has already set it."""
    if TIME_PROPERTY in properties:
        return properties
    text = b"%d" % at_ms
    return properties + TIME_PROPERTY + len(text).to_bytes(2, "big") + text
