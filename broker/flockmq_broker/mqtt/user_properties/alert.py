"""The MQTT 5 user property `alert`, by which a message says that it belongs to a rule's alert.

Devices complete an alert whose messages were published, so only those who may write alerts may send it
(`acl/permissions.py`).
"""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt.properties import USER_PROPERTY, split_properties

__all__ = ["Mark", "read_mark"]

_START: Final = bytes((USER_PROPERTY, 0, 5)) + b"alert"
"""How the property begins."""
_MARK: Final = re.compile(
    r"([a-z0-9-]{1,32}-[0-9]{1,19}) ([a-z0-9-]{1,32}) ([a-z0-9-]{1,32}) ([a-z0-9-]{1,32}) (on|off) ([0-9]{1,3})"
)


class Mark(NamedTuple):
    """Says which action of which alert a message is. Each command carries it as the MQTT 5 user property `alert`.

    Command and mark arrive together or not at all, so another device that continues an alert repeats no command.
    """

    id: str
    """That of the alert."""
    by: str
    """The device that published the command. Copies that come back over a bridge have another origin."""
    device: str
    name: str
    state: Literal["on", "off"]
    number: int
    """The command's place among those of this state."""

    @property
    def rule(self) -> str:
        """The name of the rule."""
        return self.id.rpartition("-")[0]

    def encoded(self) -> bytes:
        """Return the mark as MQTT 5 properties."""
        text = " ".join(map(str, self)).encode()
        return _START + len(text).to_bytes(2, "big") + text


def read_mark(properties: bytes) -> Mark | None:
    """Return the mark in the properties of a message; None if it is no command of a rule.

    Those from other devices may be malformed: the mesh does not check them.
    """
    if _START not in properties:
        return None
    try:
        separate = split_properties(properties)
    except MalformedPacket:
        return None
    for each in separate:
        if each.startswith(_START) and (found := _MARK.fullmatch(each[len(_START) + 2 :].decode())):
            state: Literal["on", "off"] = "on" if found[5] == "on" else "off"
            return Mark(found[1], found[2], found[3], found[4], state, int(found[6]))
    return None
