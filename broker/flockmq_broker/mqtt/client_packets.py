"""Parses the bodies of client packets, except PUBLISH (`packets.py`).

MQTT 3.1.1 is parsed as version 5 without properties.

Assumes: the fixed header was checked. On failure: `MalformedPacket`, with the reason code for an MQTT 5 client. A valid
CONNECT that must be refused is returned with its return code. A valid filter that is too long or too deep is refused
later, in the SUBACK. Source: MQTT 3.1.1 and 5.0 (OASIS), section 3.
"""

from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import properties
from flockmq_broker.mqtt.limits import CLIENT_ID_BYTES_MAX, PROPERTIES_BYTES_MAX
from flockmq_broker.mqtt.packets import OversizedPublishError, decode_topic
from flockmq_broker.mqtt.properties import Value, parse_will_properties
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR, SUCCESS
from flockmq_broker.mqtt.topic_filters import is_well_formed, topic_problem
from flockmq_broker.topics.topic_names import forbidden_character

ACCEPTED: Final = 0
REFUSED_PROTOCOL: Final = 1
REFUSED_IDENTIFIER: Final = 2
REFUSED_UNAVAILABLE: Final = 3
REFUSED_CREDENTIALS: Final = 4
REFUSED_NOT_AUTHORIZED: Final = 5

# Protocol levels by protocol name: MQTT 3.1.1 and 5, and MQTT 3.1, which old microcontrollers use.
_LEVELS: Final = {b"MQTT": (4, 5), b"MQIsdp": (3,)}
# The highest bit of the protocol level, which Mosquitto's bridges set. A bridge receives none of its own messages, and
# gets RETAIN as it was published.
_BRIDGE: Final = 0x80

NEVER_S: Final = 0xFFFFFFFF
"""The session expiry interval that means that the session never expires."""
MQTT_PACKET_BYTES_MAX: Final = 268_435_460
"""The longest packet that MQTT allows."""

_CONNECT: Final = frozenset(
    {
        properties.SESSION_EXPIRY,
        properties.RECEIVE_MAXIMUM,
        properties.MAXIMUM_PACKET_SIZE,
        properties.TOPIC_ALIAS_MAXIMUM,
        properties.REQUEST_RESPONSE_INFORMATION,
        properties.REQUEST_PROBLEM_INFORMATION,
        properties.AUTHENTICATION_METHOD,
        properties.AUTHENTICATION_DATA,
    }
)
_SUBSCRIBE: Final = frozenset({properties.SUBSCRIPTION_ID})
_DISCONNECT: Final = frozenset({properties.SESSION_EXPIRY, properties.REASON_STRING})
_ACKNOWLEDGEMENT: Final = frozenset({properties.REASON_STRING})

# The options of a subscription, as in its byte in SUBSCRIBE. The subscription identifier follows from bit 8 on.
QOS_MASK: Final = 0x03
NO_LOCAL: Final = 0x04
RETAIN_AS_PUBLISHED: Final = 0x08
RETAIN_HANDLING_SHIFT: Final = 4
SEND_RETAINED_IF_NEW: Final = 1
SEND_NO_RETAINED: Final = 2
RESERVED_MASK: Final = 0xC0
IDENTIFIER_SHIFT: Final = 8


class FieldReader:
    """Reads the fields of one body in order. Raises `MalformedPacket` if one is incomplete or invalid."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._position = 0

    def take(self, count: int) -> bytes:
        """Return the next bytes."""
        start, end = self._position, self._position + count
        if end > len(self._body):
            raise MalformedPacket("an incomplete body")
        self._position = end
        return self._body[start:end]

    def number(self, count: int) -> int:
        """Return a number of this many bytes."""
        return int.from_bytes(self.take(count), "big")

    def field(self) -> bytes:
        """Return length-prefixed binary data."""
        return self.take(self.number(2))

    def text(self) -> str:
        """Return a string."""
        try:
            text = self.field().decode()
        except UnicodeDecodeError as error:
            raise MalformedPacket("a string that is not UTF-8") from error
        if "\0" in text:
            raise MalformedPacket("a string with NUL in it")
        return text

    def topic_filter(self) -> str:
        """Return a topic filter."""
        text = self.text()
        if not is_well_formed(text):
            raise MalformedPacket("an invalid filter: empty, or with a misplaced wildcard")
        return text

    def property_block(self) -> bytes:
        """Return encoded properties of MQTT 5, without their length."""
        block, self._position = properties.take_block(self._body, self._position)
        return block

    def properties(self, allowed: Container[int]) -> dict[int, Value]:
        """Return the values of properties of MQTT 5, by identifier."""
        return properties.parse_properties(self.property_block(), allowed)

    def more(self) -> bool:
        """Return whether anything is left."""
        return self._position < len(self._body)

    def end(self, packet: str) -> None:
        """Check that nothing is left.

        Raises:
            MalformedPacket: `packet` has bytes after its end.
        """
        if self.more():
            raise MalformedPacket(f"{packet} with bytes after its end")


class ConnectOptions(NamedTuple):
    """The options in an MQTT 5 client's CONNECT."""

    session_expiry_s: int = 0
    receive_maximum: int = 0xFFFF
    packet_bytes_max: int = MQTT_PACKET_BYTES_MAX
    topic_aliases_max: int = 0
    wants_response_information: bool = False
    authentication_method: bool = False
    """Whether the client requests enhanced authentication."""
    wants_problem_information: bool = True


class Will(NamedTuple):
    """A message to publish when a client is lost."""

    topic: str
    payload: bytes
    qos: int
    retained: bool
    properties: bytes = b""  # encoded MQTT 5 properties, for subscribers
    delay_s: int = 0  # the will delay, counted from the loss of the client

    @property
    def size_bytes(self) -> int:
        """The memory that counts towards the limit of all wills."""
        return len(self.topic) + len(self.payload) + len(self.properties)


class Connect(NamedTuple):
    """A CONNECT. If `refusal` is not `ACCEPTED`, the rest may be missing."""

    refusal: int
    client_id: str = ""
    clean: bool = True
    keep_alive_s: int = 0
    will: Will | None = None
    username: str | None = None
    password: bytes | None = None
    bridge: bool = False
    mqtt31: bool = False
    will_problem: str = ""  # why its will was dropped
    options: ConnectOptions | None = None  # of MQTT 5; None for an older version


def parse_connect(body: bytes) -> Connect:
    """Parse a CONNECT.

    Raises:
        MalformedPacket: Section 3.1 requires the connection to be closed.
    """
    reader = FieldReader(body)
    protocol = reader.field()
    level = reader.number(1)
    expected = _LEVELS.get(protocol)
    if expected is None:
        raise MalformedPacket("a protocol that is not MQTT")
    if level & ~_BRIDGE not in expected:
        return Connect(REFUSED_PROTOCOL)
    mqtt5 = level & ~_BRIDGE == 5
    flags = reader.number(1)
    if flags & 0x01 or (flags & 0x40 and not flags & 0x80 and not mqtt5):
        raise MalformedPacket("CONNECT flags that contradict each other")
    if (flags & 0x38 and not flags & 0x04) or flags & 0x18 == 0x18:
        raise MalformedPacket("will flags without a will, or with QoS 3")
    keep_alive_s = reader.number(2)
    options = _read_connect_options(reader) if mqtt5 else None
    client_id = reader.text()
    will, will_problem = None, ""
    if flags & 0x04:
        forwarded_properties, delay_s = b"", 0
        if mqtt5:
            forwarded_properties, delay_s = parse_will_properties(reader.property_block())
        try:
            topic = decode_topic(reader.field())
            will_problem = topic_problem(topic)
        except OversizedPublishError as error:
            topic, will_problem = "", str(error)
        if len(forwarded_properties) > PROPERTIES_BYTES_MAX:
            will_problem = (
                f"{topic!r} with properties of {len(forwarded_properties)} bytes, over the limit"
            )
        payload = reader.field()
        if not will_problem:
            qos, retained = flags >> 3 & 3, bool(flags & 0x20)
            will = Will(topic, payload, qos, retained, forwarded_properties, delay_s)
    username = reader.text() if flags & 0x80 else None
    password = reader.field() if flags & 0x40 else None
    reader.end("a CONNECT")
    clean = bool(flags & 0x02)
    if (
        (not client_id and not clean and not mqtt5)
        or len(client_id.encode()) > CLIENT_ID_BYTES_MAX
        or forbidden_character(client_id)
    ):
        return Connect(REFUSED_IDENTIFIER, options=options)
    return Connect(
        ACCEPTED,
        client_id,
        clean,
        keep_alive_s,
        will,
        username,
        password,
        bridge=bool(level & _BRIDGE),
        mqtt31=protocol == b"MQIsdp",
        will_problem=will_problem,
        options=options,
    )


def _read_connect_options(fields: FieldReader) -> ConnectOptions:
    """Read the properties of a CONNECT."""
    values = fields.properties(_CONNECT)
    if properties.AUTHENTICATION_DATA in values and properties.AUTHENTICATION_METHOD not in values:
        raise MalformedPacket("authentication data without a method", PROTOCOL_ERROR)
    return ConnectOptions(
        properties.number_of(values, properties.SESSION_EXPIRY, 0),
        properties.number_of(values, properties.RECEIVE_MAXIMUM, 0xFFFF),
        properties.number_of(values, properties.MAXIMUM_PACKET_SIZE, MQTT_PACKET_BYTES_MAX),
        properties.number_of(values, properties.TOPIC_ALIAS_MAXIMUM, 0),
        bool(values.get(properties.REQUEST_RESPONSE_INFORMATION)),
        properties.AUTHENTICATION_METHOD in values,
        properties.number_of(values, properties.REQUEST_PROBLEM_INFORMATION, 1) > 0,
    )


def read_subscribe(body: bytes, *, mqtt5: bool) -> Iterator[tuple[str, int]]:
    """Yield the filters of a SUBSCRIBE with their options.

    Raises:
        MalformedPacket: There is no filter, or a filter, an option or a property is invalid.
    """
    fields = FieldReader(body[2:])
    values = fields.properties(_SUBSCRIBE) if mqtt5 else {}
    identifier = properties.number_of(values, properties.SUBSCRIPTION_ID, 0) << IDENTIFIER_SHIFT
    if not fields.more():
        raise MalformedPacket("a SUBSCRIBE without a filter", PROTOCOL_ERROR)
    while fields.more():
        topic_filter, options = fields.topic_filter(), fields.number(1)
        if options & (RESERVED_MASK if mqtt5 else ~QOS_MASK):
            raise MalformedPacket(f"subscription options {options:#04x}")
        if options & QOS_MASK == 3 or options >> RETAIN_HANDLING_SHIFT > SEND_NO_RETAINED:
            raise MalformedPacket(f"subscription options {options:#04x}", PROTOCOL_ERROR)
        if options & NO_LOCAL and topic_filter.startswith("$share/"):
            raise MalformedPacket("a shared subscription with No Local", PROTOCOL_ERROR)
        yield topic_filter, options | identifier


def read_unsubscribe(body: bytes, *, mqtt5: bool) -> Iterator[str]:
    """Yield the filters of an UNSUBSCRIBE.

    Raises:
        MalformedPacket: There is no filter, or a filter or a property is invalid.
    """
    fields = FieldReader(body[2:])
    if mqtt5:
        fields.properties(())
    if not fields.more():
        raise MalformedPacket("an UNSUBSCRIBE without a filter", PROTOCOL_ERROR)
    while fields.more():
        yield fields.topic_filter()


def read_acknowledgement(body: bytes, *, mqtt5: bool) -> tuple[int, int]:
    """Parse a PUBACK, PUBREC, PUBREL or PUBCOMP. Returns the packet id and the reason code."""
    fields = FieldReader(body)
    packet_id = fields.number(2)
    if not packet_id:
        raise MalformedPacket("an acknowledgement without a packet id")
    reason_code = fields.number(1) if mqtt5 and fields.more() else SUCCESS
    if mqtt5 and fields.more():
        fields.properties(_ACKNOWLEDGEMENT)
    fields.end("an acknowledgement")
    return packet_id, reason_code


def read_disconnect(body: bytes, *, mqtt5: bool) -> tuple[int, int | None]:
    """Parse a DISCONNECT. Returns the reason code, and the new session expiry interval if there is one."""
    fields = FieldReader(body)
    reason_code = fields.number(1) if mqtt5 and fields.more() else SUCCESS
    expiry_s = None
    if mqtt5 and fields.more():
        values = fields.properties(_DISCONNECT)
        if properties.SESSION_EXPIRY in values:
            expiry_s = properties.number_of(values, properties.SESSION_EXPIRY, 0)
    fields.end("a DISCONNECT")
    return reason_code, expiry_s
