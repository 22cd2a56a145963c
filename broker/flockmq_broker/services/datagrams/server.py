"""Offers this device's latest values as datagrams: says where it is, grants keys, and drives the mesh's sender.

The UDP socket has the address and port number of the TLS listener. If it cannot be opened, or the links are padded,
the device offers nothing, and tells those that ask why.

While a robot's poses come steadily (`node/steps.py`), interests wake nobody. Each step reads them before it sends.
"""

from __future__ import annotations

import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.services.datagrams.arrival_times import ArrivalTimes
from flockmq_broker.services.datagrams.keys import KeyGrant
from flockmq_broker.services.datagrams.sockets import DatagramSocket, addresses_towards

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.datagram_channel import Address, Channel, Datagram
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.security.identity.member import Certificate
    from flockmq_broker.security.trust import TlsAt
    from flockmq_broker.services.rpc.calls import RpcEndpoint

SERVICE: Final = "flockmq-datagrams"
HOSTS_MAX: Final = 4
"""Addresses in an offer: a cable and a radio, each with IPv4 and IPv6."""


class DatagramOffer(msgspec.Struct):
    """The answer of the service: where the device's TLS listener is, or why it sends no datagrams."""

    hosts: Annotated[list[str], msgspec.Meta(max_length=HOSTS_MAX)] = []
    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    why_not: Annotated[str, msgspec.Meta(max_length=200)] = ""


class DatagramServer:
    """The origin's side of datagrams, for a node that has started."""

    def __init__(self, node: BrokerNode, calls: RpcEndpoint, tls: TlsAt) -> None:
        self._node, self._trust, self._sender = node, tls.trust, node.datagrams.sender
        self._certificates: dict[Channel, Certificate] = {}
        self._socket: DatagramSocket | None = None
        self._arrivals = ArrivalTimes()
        self._why_not = "its links are padded"
        calls.serve(SERVICE, lambda _: msgspec.json.encode(self._offer()))
        if tls.steady_kbit_s is not None:
            return
        try:
            self._socket = DatagramSocket(tls.host, node.link_port, self._receive, self._arrivals)
        except OSError as error:
            self._why_not = f"it cannot open UDP port {node.link_port}: {error_text(error)}"
            return
        node.clients.listeners.serve_keys(lambda: KeyGrant(self._trust, self._add))
        node.datagrams.send_with(self._send)
        node.steps.watchers.append(lambda: node.steps.after_model(self._follow_steps))

    def recheck_certificates(self) -> None:
        """Forget the channels whose certificates are no longer valid."""
        for channel, certificate in self._certificates.items():
            if not self._trust.standing(certificate).is_accepted:
                self._sender.remove(channel)

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket, self._why_not = None, "it is stopping"

    def _offer(self) -> DatagramOffer:
        if self._socket is None:
            return DatagramOffer(why_not=self._why_not)
        hosts = [self._socket.host]
        if ip_address(hosts[0]).is_unspecified:
            hosts = addresses_towards(self._trust.neighbour_addresses)
            hosts = [host for host in hosts if not ip_address(host).is_loopback] or hosts
        return DatagramOffer(hosts[:HOSTS_MAX], self._node.link_port)

    def _add(self, channel: Channel, certificate: Certificate) -> None:
        self._sender.add(channel, time.monotonic_ns())
        certificates = self._certificates | {channel: certificate}
        self._certificates = {
            receiver.channel: certificates[receiver.channel]
            for receiver in self._sender.receivers.values()
        }

    def _follow_steps(self) -> None:
        if self._socket is not None:
            keeps_up = self._socket.read()
            may_wait = self._node.steps.are_steady and keeps_up and self._arrivals.is_exact
            self._socket.set_watched(is_watched=not may_wait)

    def _receive(self, data: bytes, address: Address) -> None:
        if answer := self._sender.receive(data, address, self._arrivals.at_ns):
            self._send(answer)

    def _send(self, datagram: Datagram) -> None:
        certificate = self._certificates.get(datagram.channel)
        if (
            self._socket is not None
            and certificate is not None
            and not self._trust.is_revoked(certificate.serial)
            and datagram.channel.device not in self._node.fault_switch.silenced
        ):
            self._socket.send(datagram)
