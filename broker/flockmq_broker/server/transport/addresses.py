"""Groups addresses for limits that count by address.

An IPv4 address counts alone. An IPv6 address counts together with its /64: no subscriber is given less (RFC 6177), so a
flood could otherwise use a new address for each packet. Machines of one network therefore share its limits, as those
behind one IPv4 address do. An attacker may have a shorter prefix.
"""

from ipaddress import IPv6Address, IPv6Network
from typing import Final

_PREFIX_BITS: Final = 64


def network_of(address: str) -> str:
    """Return what an address is counted as: itself, or its IPv6 network of 64 bits."""
    if ":" not in address:
        return address
    whole = IPv6Address(address)
    if whole.ipv4_mapped is not None:
        # From a dual-stack listener, which has all of IPv4 in one /64.
        return str(whole.ipv4_mapped)
    return str(IPv6Network((int(whole), _PREFIX_BITS), strict=False))
