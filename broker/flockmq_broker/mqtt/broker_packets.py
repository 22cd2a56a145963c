"""Parses a broker's answers: CONNACK, PUBACK, SUBACK and DISCONNECT. PUBLISH is in `packets.py`.

On failure: `MalformedPacket`. Source: MQTT 5.0 (OASIS), section 3.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import properties
from flockmq_broker.mqtt.packets import parse_packet_id
from flockmq_broker.mqtt.reason_codes import SUCCESS

NO_LIMIT: Final = 0xFFFFFFFF
"""A maximum packet size above that of any packet."""

_CONNACK: Final = frozenset(
    {
        properties.SESSION_EXPIRY,
        properties.RECEIVE_MAXIMUM,
        properties.MAXIMUM_QOS,
        properties.RETAIN_AVAILABLE,
        properties.MAXIMUM_PACKET_SIZE,
        properties.ASSIGNED_CLIENT_ID,
        properties.TOPIC_ALIAS_MAXIMUM,
        properties.REASON_STRING,
        properties.WILDCARD_SUBSCRIPTION_AVAILABLE,
        properties.SUBSCRIPTION_ID_AVAILABLE,
        properties.SHARED_SUBSCRIPTION_AVAILABLE,
        properties.SERVER_KEEP_ALIVE,
        properties.RESPONSE_INFORMATION,
        properties.SERVER_REFERENCE,
        properties.AUTHENTICATION_METHOD,
        properties.AUTHENTICATION_DATA,
    }
)
_ACKNOWLEDGEMENT: Final = frozenset({properties.REASON_STRING})
_DISCONNECT: Final = frozenset({properties.REASON_STRING, properties.SERVER_REFERENCE})


class Connack(NamedTuple):
    """A broker's answer to CONNECT, with its limits. The defaults are those of the standard."""

    reason_code: int = SUCCESS
    session_present: bool = False
    receive_maximum: int = 0xFFFF
    """The number of unacknowledged QoS 1 messages that the broker accepts."""
    packet_bytes_max: int = NO_LIMIT
    """The longest packet that the broker accepts, with its header."""
    retain_available: bool = True
    """Whether the broker accepts retained messages."""
    maximum_qos: int = 2
    """The highest QoS at which the broker accepts messages."""
    reason: str = ""
    """The broker's reason string, if any."""
    has_identifiers: bool = True
    """Whether the broker supports subscription identifiers."""
    keep_alive_s: int = 0
    """The keep-alive that the broker demands; 0 if it accepts the client's."""


class Disconnect(NamedTuple):
    """The reason in a broker's DISCONNECT."""

    reason_code: int = SUCCESS
    reason: str = ""
    """The broker's reason string, if any."""


def read_connack(body: bytes) -> Connack:
    """Parse a CONNACK of MQTT 5."""
    if len(body) < 3:
        raise MalformedPacket("an incomplete CONNACK")
    values = properties.parse_properties(properties.take_block(body, 2)[0], _CONNACK)
    return Connack(
        body[1],
        body[0] == 1,
        properties.number_of(values, properties.RECEIVE_MAXIMUM, 0xFFFF),
        properties.number_of(values, properties.MAXIMUM_PACKET_SIZE, NO_LIMIT),
        properties.number_of(values, properties.RETAIN_AVAILABLE, 1) == 1,
        properties.number_of(values, properties.MAXIMUM_QOS, 2),
        str(values.get(properties.REASON_STRING, "")),
        properties.number_of(values, properties.SUBSCRIPTION_ID_AVAILABLE, 1) == 1,
        properties.number_of(values, properties.SERVER_KEEP_ALIVE, 0),
    )


def read_puback(body: bytes) -> tuple[int, int]:
    """Return the packet id and the reason code of a PUBACK."""
    return parse_packet_id(body[:2]), body[2] if len(body) > 2 else SUCCESS


def read_reason_string(body: bytes) -> str:
    """Return the reason string of a PUBACK or PUBREC of MQTT 5; empty if it has none."""
    if len(body) < 4:
        return ""
    values = properties.parse_properties(properties.take_block(body, 3)[0], _ACKNOWLEDGEMENT)
    return str(values.get(properties.REASON_STRING, ""))


def read_suback(body: bytes, *, mqtt5: bool) -> bytes:
    """Return the reason codes of a SUBACK, one for each filter."""
    return body[properties.take_block(body, 2)[1] if mqtt5 else 2 :]


def read_disconnect(body: bytes) -> Disconnect:
    """Parse a broker's DISCONNECT."""
    if len(body) < 2:
        return Disconnect(body[0] if body else SUCCESS)
    values = properties.parse_properties(properties.take_block(body, 1)[0], _DISCONNECT)
    return Disconnect(body[0], str(values.get(properties.REASON_STRING, "")))
