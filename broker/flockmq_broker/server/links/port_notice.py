"""The port notice: a message that tells a neighbour or a command that has reached amqtt's port which port to use.

docs/developers/protocol/links.md has the format. A notice is not authenticated, so a device only shows it as advice.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mqtt import packets
from flockmq_broker.server.transport.connection_slots import COMMANDS_PREFIX

PORT_QUERY_PREFIX: Final = f"{COMMANDS_PREFIX}ports-"
_TOPIC_FIELD: Final = packets.string_field("mesh/link-port")


class PortNotice(NamedTuple):
    """flockmq's own ports at a device that runs amqtt."""

    link_port: int
    """The port for neighbours."""
    plain_port: int = 0
    """The port to which flockmq's own clients may move; 0 if they are to stay."""

    def encode(self) -> bytes:
        """Return the PUBLISH packet."""
        payload = self.link_port.to_bytes(2, "big") + self.plain_port.to_bytes(2, "big")
        return packets.publish_frame(0, _TOPIC_FIELD, payload, 0)

    def advice(self, peer: str) -> str:
        """Return why a link to amqtt's port has failed, and the remedy."""
        return f"that is amqtt's port, which carries no links; use port {self.link_port} for {peer}"


def read_notice(body: bytes) -> PortNotice | None:
    """Decode the body of a PUBLISH at QoS 0; None if it is no notice."""
    if body[:-4] != _TOPIC_FIELD:
        return None
    return PortNotice(int.from_bytes(body[-4:-2], "big"), int.from_bytes(body[-2:], "big"))


def port_query_id(client_port: int, broker_host: str) -> str:
    """Return the client id that asks for a notice. Both ends compute the same one, unless the port is forwarded."""
    return f"{PORT_QUERY_PREFIX}{client_port}-{broker_host}"


async def ask_ports(host: str, port: int, timeout_s: float) -> PortNotice | None:
    """Return the notice of a plain listener; None if it is not a device's amqtt, or does not answer."""
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    with suppress(OSError, ValueError, EOFError):  # including TimeoutError
        async with time_limit(timeout_s):
            transport = await HostLookup(host, port).connect(lambda: protocol)
            try:
                own_address, peer_address = map(transport.get_extra_info, ("sockname", "peername"))
                if own_address and peer_address:
                    query = packets.encode_connect(
                        port_query_id(own_address[1], peer_address[0]), 0
                    )
                    transport.write(query + packets.DISCONNECT_PACKET)
                first, length = await reader.readexactly(2)
                if first >> 4 == packets.PUBLISH:
                    return read_notice(await reader.readexactly(length))
            finally:
                transport.close()
    return None
