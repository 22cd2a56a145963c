"""Decodes whole packets with amqtt's codec, and refuses those that it would misread.

amqtt tolerates many violations of the standard. Those that harm nobody stay tolerated, since clients may rely on that;
docs/features/amqtt.md lists them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from amqtt.adapters import BufferReader
from amqtt.errors import AMQTTError, MQTTError, NoDataError
from amqtt.mqtt import packet_class
from amqtt.mqtt.connack import UNACCEPTABLE_PROTOCOL_VERSION, ConnackPacket
from amqtt.mqtt.packet import CONNECT, DISCONNECT, PUBLISH
from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler

if TYPE_CHECKING:
    from amqtt.mqtt.packet import MQTTFixedHeader, MQTTPacket
    from amqtt.plugins.manager import PluginManager
    from amqtt.session import Session

    from flockmq_agent.fleet.network.embedded_amqtt.connection import Connection

__all__ = ["read_connect", "read_packet"]

_CONNECT_BYTES_MAX: Final = 10 + 5 * 65_537
"""The longest CONNECT of MQTT 3.1.1: its header and five fields."""
_OTHER_VERSIONS: Final = (b"\x00\x04MQTT\x05", b"\x00\x06MQIsdp")
"""How a CONNECT of MQTT 5 or 3.1 begins. Asking for them is no fault: flockmq's commands try MQTT 5 first."""
_TLS_START: Final = b"\x16\x03"
_NO_TLS: Final = b"no TLS\n"
"""Any answer in plain text tells a TLS client that the port is wrong. A bare close could also mean overload."""
_CODEC_ERRORS: Final = (AMQTTError, MQTTError, NoDataError)


async def read_connect(
    connection: Connection, plugins: PluginManager
) -> tuple[BrokerProtocolHandler, Session]:
    """Read a CONNECT into a session that is stored nowhere. Raises EOFError if there is none, or it is refused."""
    header, body = await connection.read_packet(_CONNECT_BYTES_MAX)
    if connection.get_peer_info() is None:
        raise _refuse(connection, "its address is unknown")
    if header.packet_type != CONNECT:
        raise _refuse(connection, "its first packet is no CONNECT")
    if header.to_bytes() == _TLS_START:
        connection.write(_NO_TLS)
        raise _refuse(connection, "it uses TLS at a listener without ssl")
    if body.startswith(_OTHER_VERSIONS):
        await ConnackPacket.build(0, UNACCEPTABLE_PROTOCOL_VERSION).to_stream(connection)
        raise EOFError
    packet = BufferReader(header.to_bytes() + body)
    try:
        handler, session = await BrokerProtocolHandler.init_from_connect(
            packet, connection, plugins
        )
    except _CODEC_ERRORS as error:
        raise _refuse(connection, f"its CONNECT is invalid: {error}") from None
    if session.will_flag and session.will_qos > 2:
        raise _refuse(connection, "its will has QoS 3")
    return handler, session


async def read_packet(connection: Connection) -> MQTTPacket:
    """Read a packet after CONNECT. Raises EOFError if there is none, or it is refused."""
    header, body = await connection.read_packet()
    try:
        packet = await packet_class(header).from_stream(BufferReader(body), fixed_header=header)
    except _CODEC_ERRORS as error:
        raise _refuse(connection, f"it sends an invalid packet: {error}") from None
    if violation := _violation(header, body, packet):
        raise _refuse(connection, f"it sends {violation}")
    return packet


def _violation(header: MQTTFixedHeader, body: bytes, packet: MQTTPacket) -> str:
    if header.packet_type == PUBLISH:
        topic = packet.topic_name  # amqtt turns invalid UTF-8 into the longer text "b'...'"
        if not topic or "\0" in topic or len(topic.encode()) != int.from_bytes(body[:2]):
            return "a topic that is empty, has NUL in it, or is not UTF-8"
        if packet.qos > 2 or (packet.dup_flag and not packet.qos):
            return "a PUBLISH with invalid flags"
    elif header.packet_type == CONNECT:
        return "a second CONNECT"
    elif header.packet_type == DISCONNECT and header.flags:
        return "a DISCONNECT with invalid flags"
    return ""


def _refuse(connection: Connection, fault: str) -> EOFError:
    connection.abort(fault)
    return EOFError(fault)
