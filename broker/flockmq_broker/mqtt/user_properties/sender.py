"""The MQTT 5 user property `sender`, in which a device names the client that has asked it to release a robot."""

from typing import Final

from flockmq_broker.mqtt.properties import USER_PROPERTY, split_properties

CHARACTERS_MAX: Final = 200
"""Enough for the names of a certificate and a user. A client id may have thousands."""
_PREFIX: Final = bytes((USER_PROPERTY, 0, 6)) + b"sender"
"""The first bytes of the encoded property: its identifier and its name."""


def with_sender(properties: bytes, sender: str) -> bytes:
    """Append `sender` to encoded properties."""
    text = sender[:CHARACTERS_MAX].encode(errors="replace")
    return properties + _PREFIX + len(text).to_bytes(2, "big") + text


def read_sender(properties: bytes) -> str:
    """Return the last `sender`, which is the device's even if the client has set one; empty if there is none."""
    named = [encoded for encoded in split_properties(properties) if encoded.startswith(_PREFIX)]
    return named[-1][len(_PREFIX) + 2 :].decode(errors="replace") if named else ""
