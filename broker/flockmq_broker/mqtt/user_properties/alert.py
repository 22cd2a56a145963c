"""The MQTT 5 user property `alert`, which marks a message as a command of a rule's alert.

Devices treat an alert as complete once its commands were published. Only clients that may write alerts may therefore
send this property (`acl/permissions.py`).
"""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt.properties import USER_PROPERTY, split_properties

_PROPERTY_PREFIX: Final = bytes((USER_PROPERTY, 0, 5)) + b"alert"
"""The first bytes of the encoded property: its identifier and its name."""
_MARK: Final = re.compile(
    r"([a-z0-9-]{1,32}-[0-9]{1,19}) ([a-z0-9-]{1,32}) ([a-z0-9-]{1,32}) ([a-z0-9-]{1,32}) (on|off) ([0-9]{1,3})"
)


class AlertMark(NamedTuple):
    """Identifies the alert and the action that a command belongs to. Sent as the MQTT 5 user property `alert`.

    Command and mark arrive together or not at all, so a device that takes over an alert repeats no command.
    """

    id: str
    """The id of the alert."""
    by: str
    """The device that published the command. Copies that come back over a bridge have another origin."""
    device: str
    name: str
    state: Literal["on", "off"]
    number: int
    """The index of the command among the commands for this state."""

    @property
    def rule(self) -> str:
        """The name of the rule."""
        return self.id.rpartition("-")[0]

    def encoded(self) -> bytes:
        """Return the mark as MQTT 5 properties."""
        text = " ".join(map(str, self)).encode()
        return _PROPERTY_PREFIX + len(text).to_bytes(2, "big") + text


def read_mark(properties: bytes) -> AlertMark | None:
    """Return the mark in a message's properties, or None if the message is not a rule's command.

    Properties from other devices may be malformed, because the mesh does not validate them.
    """
    if _PROPERTY_PREFIX not in properties:
        return None
    try:
        separate = split_properties(properties)
    except MalformedPacket:
        return None
    for encoded in separate:
        if encoded.startswith(_PROPERTY_PREFIX) and (
            matched := _MARK.fullmatch(encoded[len(_PROPERTY_PREFIX) + 2 :].decode())
        ):
            state: Literal["on", "off"] = "on" if matched[5] == "on" else "off"
            return AlertMark(matched[1], matched[2], matched[3], matched[4], state, int(matched[6]))
    return None
