"""The transport of a device with an identity: datagrams over UDP, and their keys over mutual TLS.

The origin's UDP socket has the address and port number of its TLS listener.
"""

# ruff: noqa: D102 - `DatagramTransport` documents the methods

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.services.datagrams.arrival_times import ArrivalTimes
from flockmq_broker.services.datagrams.keys import KeyGrant, fetch_keys
from flockmq_broker.services.datagrams.sockets import DatagramSocket, addresses_towards

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.link.datagram_channel import Address, Channel
    from flockmq_broker.node.datagrams import Credential
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.security.identity.member import Certificate
    from flockmq_broker.security.trust import TlsAt, Trust


class _Certified(NamedTuple):
    """A certificate as a `Credential`."""

    trust: Trust
    certificate: Certificate

    def is_revoked(self) -> bool:
        return self.trust.is_revoked(self.certificate.serial)

    def is_accepted(self) -> bool:
        return self.trust.standing(self.certificate).is_accepted


class UdpTransport:
    """The `DatagramTransport` of a node with an identity."""

    def __init__(self, node: BrokerNode, tls: TlsAt) -> None:
        self._node, self._trust, self._host = node, tls.trust, tls.host
        self.is_padded = tls.steady_kbit_s is not None
        self.arrival = ArrivalTimes()

    def listen(
        self, receive: Callable[[bytes, Address], None], add: Callable[[Channel, Credential], None]
    ) -> DatagramSocket:
        def add_certified(channel: Channel, certificate: Certificate) -> None:
            add(channel, _Certified(self._trust, certificate))

        udp = DatagramSocket(self._host, self._node.link_port, receive, self.arrival)
        self._host = udp.host  # the setting may be a name
        self._node.clients.listeners.serve_keys(lambda: KeyGrant(self._trust, add_certified))
        return udp

    def hosts(self) -> list[str]:
        if not ip_address(self._host).is_unspecified:
            return [self._host]
        hosts = addresses_towards(self._trust.neighbour_addresses)
        return [host for host in hosts if not ip_address(host).is_loopback] or hosts

    async def fetch_keys(self, origin: str, host: str, port: int) -> tuple[Channel, Credential]:
        channel, certificate = await fetch_keys(self._trust, origin, host, port)
        return channel, _Certified(self._trust, certificate)

    def open(self, channel: Channel, receive: Callable[[bytes, Address], None]) -> DatagramSocket:
        return DatagramSocket("::" if ":" in channel.address[0] else "", 0, receive)
