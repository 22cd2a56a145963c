"""An mDNS responder that names only the addresses of the interface on which it answers (RFC 6762, 6.2).

zeroconf itself sends the same records on all interfaces. A board on the LAN would then also get the address of Docker's
bridge or of a VPN, and lwIP takes whichever comes first.
"""

import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any, Final

import ifaddr
from zeroconf import (  # type: ignore[attr-defined]  # documented, but missing in its __all__
    DNSAddress,
    DNSOutgoing,
    DNSRecord,
    IPVersion,
    Zeroconf,
)

_MDNS_PORT: Final = 5353


class InterfaceZeroconf(Zeroconf):
    """Listens and answers on the interfaces that have these IPv4 addresses."""

    def __init__(self, addresses: Sequence[str]) -> None:
        interfaces: dict[str, set[str]] = {}
        for adapter in ifaddr.get_adapters():
            # A label such as eth0:1 names a further address of eth0.
            interface = interfaces.setdefault(adapter.name.partition(":")[0], set())
            interface.update(str(ip.ip) for ip in adapter.ips if ip.is_IPv4)
        self._same_interface = {
            address: siblings for siblings in interfaces.values() for address in siblings
        }
        super().__init__(interfaces=list(addresses), ip_version=IPVersion.V4Only)

    def async_send(
        self,
        out: DNSOutgoing,
        addr: str | None = None,
        port: int = _MDNS_PORT,
        v6_flow_scope: tuple[()] | tuple[int, int] = (),
        transport: Any = None,
    ) -> None:
        """Send a packet to one host, or to the multicast group on each interface."""
        if out.is_query():
            super().async_send(out, addr, port, v6_flow_scope, transport)
        elif addr is not None:
            answer = _limited_to(out, _source_addresses(addr))
            super().async_send(answer, addr, port, v6_flow_scope, transport)
        else:
            for sender in [transport] if transport else self.engine.senders:
                answer = _limited_to(out, self._same_interface.get(sender.sock_name[0], ()))
                super().async_send(answer, addr, port, v6_flow_scope, sender)


def _source_addresses(host: str) -> list[str]:
    """Return the address from which this machine reaches a host, if it has a route. Nothing is sent."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((host, _MDNS_PORT))
        return [probe.getsockname()[0]]
    return []


def _limited_to(out: DNSOutgoing, addresses: Collection[str]) -> DNSOutgoing:
    """Return a response in which each name has only those of its addresses that are among these.

    A name that has none of them keeps all, since its listener may still be reached through this machine's routes.
    """

    def is_near(record: DNSRecord) -> bool:
        return isinstance(record, DNSAddress) and socket.inet_ntoa(record.address) in addresses

    records = [*(record for record, _ in out.answers), *out.additionals]
    near_names = {record.key for record in records if is_near(record)}

    def stays(record: DNSRecord) -> bool:
        return not isinstance(record, DNSAddress) or record.key not in near_names or is_near(record)

    limited = DNSOutgoing(out.flags, out.multicast, out.id)
    limited.questions = out.questions
    limited.answers = [answer for answer in out.answers if stays(answer[0])]
    limited.additionals = [record for record in out.additionals if stays(record)]
    return limited
