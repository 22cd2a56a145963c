"""Parses the header of the PROXY protocol, with which a proxy names its client. This module does no I/O.

Source: "The PROXY protocol, Versions 1 & 2", in HAProxy's documentation. The extensions of version 2, such as the name
in a client's certificate, are skipped.
"""

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from flockmq_broker.base.errors import MalformedPacket

HEADER_BYTES_MAX: Final = 4096
"""Maximum size of a header. With all extensions that HAProxy and cloud load balancers send, a header has a few hundred
bytes."""

_V1_SIGNATURE: Final = b"PROXY "
_V1_BYTES_MAX: Final = 107
_V2_SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"
SIGNATURES: Final = (_V1_SIGNATURE, _V2_SIGNATURE)
# Version and command, address family, length of the rest.
_V2_START: Final = struct.Struct("!12xBBH")
_V2_LOCAL: Final = 0x20
_V2_PROXY: Final = 0x21
_V2_UNIX: Final = 3
_V2_DATAGRAM: Final = 2
"""The highest address family and transport protocol that are defined."""
_V2_ADDRESSES: Final = {0x11: struct.Struct("!4s4sH2x"), 0x21: struct.Struct("!16s16sH2x")}
"""Source, destination and source port, by address family: TCP over IPv4, and over IPv6."""


class ProxyHeader(NamedTuple):
    """The start of a connection from a proxy."""

    size_bytes: int
    """The size of the header; 0 if the connection has none."""
    client: tuple[str, int] | None = None
    """The client's address and port. None if the proxy itself or a program on the proxy's machine is the client."""


def parse_address(address: str | bytes) -> IPv4Address | IPv6Address:
    """Parse an address, and unwrap an IPv4 address that a dual-stack listener has mapped to IPv6.

    Raises:
        ValueError: It is not an IP address.
    """
    parsed = ip_address(address)
    return (parsed.ipv4_mapped if isinstance(parsed, IPv6Address) else None) or parsed


def parse_header(data: bytes, *, is_required: bool = False) -> ProxyHeader | None:
    """Parse the first bytes of a connection. Return None if more bytes are needed.

    MQTT, TLS and HTTP's GET each begin with another byte than the two signatures, so the header may be absent.

    Raises:
        MalformedPacket: The bytes begin with a signature, but are no valid header; or a required header is absent.
    """
    try:
        if data.startswith(_V1_SIGNATURE):
            return _parse_v1(data)
        if data.startswith(_V2_SIGNATURE):
            return _parse_v2(data)
    except (ValueError, struct.error):
        raise MalformedPacket("an invalid PROXY header") from None
    if _V1_SIGNATURE.startswith(data) or _V2_SIGNATURE.startswith(data):
        return None
    if is_required:
        raise MalformedPacket("no PROXY header, although [broker] has proxy_header_required")
    return ProxyHeader(0)


def _parse_v1(data: bytes) -> ProxyHeader | None:
    if len(data) < _V1_BYTES_MAX and b"\r\n" not in data:
        return None
    end = data.index(b"\r\n", 0, _V1_BYTES_MAX)
    _, family, *fields = data[:end].decode("ascii").split(" ")
    if family == "UNKNOWN":
        return ProxyHeader(end + 2)
    source, destination, port, own_port = fields
    # After a percent sign, Python would accept any text as the zone of an IPv6 address.
    if family not in {"TCP4", "TCP6"} or "%" in source:
        raise ValueError
    if not all(digits.isdigit() and int(digits) <= 0xFFFF for digits in (port, own_port)):
        raise ValueError
    return ProxyHeader(end + 2, _client(source, destination, int(port)))


def _parse_v2(data: bytes) -> ProxyHeader | None:
    if len(data) < _V2_START.size:
        return None
    command, family, length = _V2_START.unpack_from(data)
    size = _V2_START.size + length
    if command not in {_V2_LOCAL, _V2_PROXY} or size > HEADER_BYTES_MAX:
        raise ValueError
    if len(data) < size:
        return None
    if command == _V2_PROXY and (family >> 4 > _V2_UNIX or family & 0xF > _V2_DATAGRAM):
        raise ValueError
    if command == _V2_LOCAL or family not in _V2_ADDRESSES:
        return ProxyHeader(size)
    addresses = _V2_ADDRESSES[family].unpack_from(data[_V2_START.size : size])
    return ProxyHeader(size, _client(*addresses))


def _client(source: str | bytes, destination: str | bytes, port: int) -> tuple[str, int] | None:
    address = parse_address(source)
    if address == parse_address(destination) or str(address) in {"127.0.0.1", "::1"}:
        return None
    return str(address), port
