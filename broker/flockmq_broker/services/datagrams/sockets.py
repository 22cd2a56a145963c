"""UDP sockets that drop what the kernel does not take at once. asyncio's own would queue it, and it would age."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.link.datagram_channel import DATAGRAM_BYTES_MAX
from flockmq_broker.services.datagrams.arrival_times import SO_TIMESTAMPNS, STAMP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.mesh.link.datagram_channel import Address, Datagram
    from flockmq_broker.services.datagrams.arrival_times import ArrivalTimes

READS_MAX: Final = 32
"""Datagrams that one socket reads in a turn, so that a flood leaves time for all else."""
SEND_BUFFER_BYTES: Final = 1 << 20
"""Datagrams for a host that has gone wait 3 s for ARP, and take about 60 kB of the buffer that all receivers share."""
_CS5: Final = 0xA0
"""The traffic class that Wi-Fi sends as video, ahead of downloads (RFC 8325)."""
_IP_PKTINFO: Final = 8
"""From `linux/in.h`; Python names it from 3.12 on."""
_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(20) + socket.CMSG_SPACE(STAMP_BYTES)
"""Room for one `in6_pktinfo` or the shorter `in_pktinfo`, and for a timestamp."""


class _ReturnPath(NamedTuple):
    """Where a datagram came from, and the own address that it was sent to.

    A machine with several addresses must answer from that one, or a stateful firewall drops the answer.
    """

    peer: Address
    ancillary: list[tuple[int, int, bytes]]


class DatagramSocket:
    """A bound socket, which passes each datagram and its sender to `receive`. Raises OSError if it cannot be bound.

    During that call, `arrivals` has the datagram's time of arrival.
    """

    def __init__(
        self,
        host: str,
        port: int,
        receive: Callable[[bytes, Address], None],
        arrivals: ArrivalTimes | None = None,
    ) -> None:
        self._receive, self._arrivals = receive, arrivals
        self._socket = udp = _udp_socket(host)
        options = [
            (socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES),
            (socket.IPPROTO_IP, socket.IP_TOS, _CS5),
        ]
        if udp.family == socket.AF_INET6:
            options += [
                (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0),
                (socket.IPPROTO_IPV6, socket.IPV6_TCLASS, _CS5),
            ]
        if host in {"0.0.0.0", "::"} and sys.platform == "linux":  # noqa: S104 - nothing is bound here
            is_ipv6 = udp.family == socket.AF_INET6
            options.append(
                (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
                if is_ipv6
                else (socket.IPPROTO_IP, _IP_PKTINFO, 1)
            )
        if arrivals is not None and sys.platform == "linux":
            options.append((socket.SOL_SOCKET, SO_TIMESTAMPNS, 1))
        for option in options:
            with contextlib.suppress(OSError):  # datagrams work without them
                udp.setsockopt(*option)
        try:
            udp.bind((host, port))
        except OSError:
            udp.close()
            raise
        udp.settimeout(0)
        self.host: str = udp.getsockname()[0]
        self.is_watched = False
        """Whether a datagram wakes the event loop. Otherwise it waits for `read`."""
        self.set_watched(is_watched=True)

    def set_watched(self, *, is_watched: bool) -> None:
        """Set `is_watched`."""
        if is_watched and not self.is_watched:
            asyncio.get_running_loop().add_reader(self._socket, self.read)
        elif self.is_watched and not is_watched:
            asyncio.get_running_loop().remove_reader(self._socket)
        self.is_watched = is_watched

    def send(self, datagram: Datagram) -> None:
        """Send a datagram, or lose it."""
        address = datagram.channel.address
        with contextlib.suppress(OSError):
            if isinstance(address, _ReturnPath):
                self._socket.sendmsg([datagram.data], address.ancillary, 0, address.peer)
            else:
                self._socket.sendto(datagram.data, address)

    def close(self) -> None:
        """Close the socket."""
        self.set_watched(is_watched=False)
        self._socket.close()

    def read(self) -> bool:
        """Pass on the datagrams that have arrived. Return whether these were all."""
        for _ in range(READS_MAX):
            try:
                data, ancillary, _, peer = self._socket.recvmsg(
                    DATAGRAM_BYTES_MAX, _ANCILLARY_BYTES
                )
            except OSError:
                if self._arrivals is not None:
                    self._arrivals.on_empty()
                return True
            if self._arrivals is not None:
                ancillary = self._arrivals.take_stamp(ancillary)
            sources = [_as_source(*control) for control in ancillary]
            self._receive(data, _ReturnPath(peer, sources) if sources else peer)
        return False


def _as_source(level: int, kind: int, info: bytes) -> tuple[int, int, bytes]:
    """Return received packet information without its interface, which the routing table is to choose."""
    return level, kind, bytes(4) + info[4:] if level == socket.IPPROTO_IP else info[:16] + bytes(4)


def addresses_towards(hosts: Iterable[str]) -> list[str]:
    """Return the own addresses from which this machine would now send to some IP addresses. Nothing is sent."""
    addresses: dict[str, None] = {}
    for host in hosts:
        with contextlib.suppress(OSError, UnicodeError), _udp_socket(host) as udp:
            # A name would block in the resolver.
            udp.connect(socket.getaddrinfo(host, 1, flags=socket.AI_NUMERICHOST)[0][4])
            addresses[udp.getsockname()[0].removeprefix("::ffff:")] = None
    return list(addresses)


def _udp_socket(host: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
