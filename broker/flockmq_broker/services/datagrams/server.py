"""Offers this device's latest values as datagrams: says where it is, grants keys, and drives the mesh's sender.

If the socket cannot be opened, or the links are padded, the device offers nothing, and tells those that ask why.

While a robot's poses come steadily (`node/steps.py`), interests wake nobody. Each step reads them before it sends.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.base.files.os_errors import error_text

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.datagram_channel import Address, Channel, Datagram
    from flockmq_broker.node.datagrams import Credential, DatagramTransport, Endpoint
    from flockmq_broker.node.node import BrokerNode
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

    def __init__(self, node: BrokerNode, calls: RpcEndpoint, transport: DatagramTransport) -> None:
        self._node, self._transport, self._sender = node, transport, node.datagrams.sender
        self._credentials: dict[Channel, Credential] = {}
        self._socket: Endpoint | None = None
        self._arrival = transport.arrival
        self._why_not = "its links are padded"
        calls.serve(SERVICE, lambda _: msgspec.json.encode(self._offer()))
        if transport.is_padded:
            return
        try:
            self._socket = transport.listen(self._receive, self._add)
        except OSError as error:
            self._why_not = f"it cannot open UDP port {node.link_port}: {error_text(error)}"
            return
        node.datagrams.send_with(self._send)
        node.steps.watchers.append(lambda: node.steps.after_model(self._follow_steps))

    def recheck_certificates(self) -> None:
        """Forget the channels whose certificates are no longer valid."""
        for channel, credential in self._credentials.items():
            if not credential.is_accepted():
                self._sender.remove(channel)

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket, self._why_not = None, "it is stopping"

    def _offer(self) -> DatagramOffer:
        if self._socket is None:
            return DatagramOffer(why_not=self._why_not)
        return DatagramOffer(self._transport.hosts()[:HOSTS_MAX], self._node.link_port)

    def _add(self, channel: Channel, credential: Credential) -> None:
        self._sender.add(channel, time.monotonic_ns())
        credentials = self._credentials | {channel: credential}
        self._credentials = {
            receiver.channel: credentials[receiver.channel]
            for receiver in self._sender.receivers.values()
        }

    def _follow_steps(self) -> None:
        if self._socket is not None:
            keeps_up = self._socket.read()
            may_wait = self._node.steps.are_steady and keeps_up and self._arrival.is_exact
            self._socket.set_watched(is_watched=not may_wait)

    def _receive(self, data: bytes, address: Address) -> None:
        if answer := self._sender.receive(data, address, self._arrival.at_ns):
            self._send(answer)

    def _send(self, datagram: Datagram) -> None:
        credential = self._credentials.get(datagram.channel)
        if (
            self._socket is not None
            and credential is not None
            and not credential.is_revoked()
            and datagram.channel.device not in self._node.fault_switch.silenced
        ):
            self._socket.send(datagram)
