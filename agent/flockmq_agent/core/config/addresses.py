"""Tolerant parsing of network addresses written by users, and the check for loopback addresses.

Accepts `host` and `host:port` with a scheme in front, brackets, capitals, a trailing dot or slash, surrounding spaces,
and IPv6 with or without brackets and zone. Error messages never contain a password.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Final, NamedTuple

_ENCRYPTED: Final = {
    **dict.fromkeys(("mqtt", "tcp", "http"), False),
    **dict.fromkeys(("mqtts", "ssl", "tls", "https"), True),
}
"""Whether each URL scheme implies TLS."""
_SHORT: Final = {"127.1": "127.0.0.1", "0": "0.0.0.0"}  # noqa: S104 - the address is compared, not bound
"""Accepted abbreviations of IPv4 addresses. Others are mostly typing errors: 192.168.10 would mean 192.168.0.10."""
_SHOWN_MAX: Final = 80
"""Maximum characters of an invalid address quoted in an error message."""


class AddressError(ValueError):
    """The text is not an address. The message gives the reason in one line."""


class Address(NamedTuple):
    """The host and port of a broker."""

    host: str
    """Address or name, without brackets."""
    port: int = 0
    """The port; 0 if none was given."""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host


def is_loopback(host: str) -> bool:
    """Return whether a host is reachable only from this machine. The only loopback name recognised is localhost."""
    if host == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return (mapped or address).is_loopback


def asks_for_tls(text: str) -> bool:
    """Return whether an address begins with the scheme of an encrypted connection."""
    return _ENCRYPTED.get(text.strip().partition("://")[0].lower(), False) and "://" in text


def parse_address(
    text: str, port: int = 0, *, tls: bool = True, port_behind_ipv6: bool = True
) -> Address:
    """Parse an address written by a user into host and port.

    Args:
        text: The address.
        port: The default port.
        tls: Whether the connection will be encrypted; if not, a scheme that implies TLS is an error.
        port_behind_ipv6: Whether `::1:1883` means port 1883 of `::1`; if not, the whole text is the host.

    Raises:
        AddressError: The text is not an address.
    """
    text = text.strip()
    shown = repr(text[:_SHOWN_MAX])
    if "@" in text:
        raise AddressError("an address must not contain a user name or password")
    scheme, _, rest = text.rpartition("://")
    if scheme and scheme.lower() not in _ENCRYPTED:
        raise AddressError(f"{shown} begins with {scheme}://, which is not an MQTT scheme")
    if asks_for_tls(text) and not tls:
        raise AddressError(f"{shown} asks for TLS, but this connection does not use it")
    rest = rest.removesuffix("/")
    if "/" in rest:
        raise AddressError(f"{shown} has a path")
    host, named = _parts(rest, port_behind_ipv6=port_behind_ipv6)
    if named is None:
        return Address(_host(host, shown), port)
    if not re.fullmatch(r"[0-9]{1,5}", named) or not 0 < int(named) < 65_536:
        raise AddressError(f"{shown} has no port from 1 to 65535 after its last colon")
    return Address(_host(host, shown), int(named))


def _parts(text: str, *, port_behind_ipv6: bool) -> tuple[str, str | None]:
    """Return host and port as written; the port is None if there is none."""
    if text.startswith("[") and "]" in text:
        host, _, behind = text[1:].partition("]")
        return host.replace("%25", "%"), behind.removeprefix(":") if behind else None
    host, colon, behind = text.rpartition(":")
    if ":" not in host:
        return (host, behind) if colon else (text, None)
    split = port_behind_ipv6 and re.fullmatch(r"[0-9]{1,5}", behind) and _may_be_port(int(behind))
    return (host, behind) if not _is_ip(text) or (split and _is_ip(host)) else (text, None)


def _may_be_port(number: int) -> bool:
    """Return whether a number may be a port after an IPv6 address without brackets, as in `::1:1883`."""
    return number == 443 or 1_024 <= number < 65_536


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _host(host: str, shown: str) -> str:
    """Return a host in its canonical spelling.

    Raises:
        AddressError: The text is neither an IP address nor a host name.
    """
    if _is_ip(host):
        return str(ipaddress.ip_address(host))
    name = host.removesuffix(".").lower()
    if re.fullmatch(r"[0-9.]+", name):
        return _ipv4(name, shown)
    if not name:
        raise AddressError(f"{shown} has no host")
    strange = re.search(r"[^\w.-]", name)
    if strange:
        raise AddressError(
            f"{shown} is neither an address nor a host name: it contains {strange[0]!r}"
        )
    try:
        name.encode("idna")
    except UnicodeError:
        raise AddressError(
            f"{shown} is neither an address nor a host name: each part between dots needs 1 to 63 characters"
        ) from None
    return name


def _ipv4(text: str, shown: str) -> str:
    """Normalise an IPv4 address.

    Leading zeros, which routers and printers display, are removed: C reads them as octal.
    """
    plain = _SHORT.get(text) or ".".join(part.lstrip("0") or part[:1] for part in text.split("."))
    if not _is_ip(plain):
        raise AddressError(f"{shown} is not an IPv4 address, which has four numbers from 0 to 255")
    return plain
