"""Recognises a device that needs IPv6 to reach the others.

By default, a device listens on IPv4 only, and mDNS uses IPv4 only. So a device on an IPv6 network needs another
configuration, and the status and `flockmq doctor` must say which.
"""

from __future__ import annotations

import contextlib
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING

from flockmq_broker.services.discovery.medium import interfaces_by_address

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def needs_ipv6(neighbour_hosts: Iterable[str]) -> bool:
    """Return whether a neighbour is known by an IPv6 address, or this machine's network has only IPv6.

    A link-local IPv6 address of this machine does not count, since each interface has one even without a network.
    """
    if any(isinstance(address, IPv6Address) for address in _addresses(neighbour_hosts)):
        return True
    own = list(_addresses(interfaces_by_address()))
    has_ipv4 = any(isinstance(address, IPv4Address) for address in own)
    return not has_ipv4 and any(not address.is_link_local for address in own)


def _addresses(hosts: Iterable[str]) -> Iterator[IPv4Address | IPv6Address]:
    """Yield the hosts that are IP addresses, except for loopback."""
    for host in hosts:
        with contextlib.suppress(ValueError):
            if not (address := ip_address(host)).is_loopback:
                yield address
