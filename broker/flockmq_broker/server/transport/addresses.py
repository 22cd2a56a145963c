"""Groups client addresses for per-address rate limits.

An IPv4 address is its own group. An IPv6 address is grouped with its /64: no subscriber is given less (RFC 6177), so a
flood could otherwise use a new address for each packet. Machines in one network therefore share its limits, like
machines behind one IPv4 address. An attacker may have a shorter prefix.
"""

from ipaddress import IPv6Address, IPv6Network
from typing import Final

_PREFIX_BITS: Final = 64


def network_of(address: str) -> str:
    """Return the rate-limit key of an address: the IPv4 address itself, or the IPv6 /64 network."""
    if ":" not in address:
        return address
    parsed = IPv6Address(address)
    if parsed.ipv4_mapped is not None:
        # A dual-stack listener maps all of IPv4 into one /64, so use the IPv4 address.
        return str(parsed.ipv4_mapped)
    return str(IPv6Network((int(parsed), _PREFIX_BITS), strict=False))
