"""Finds out whether this device reaches its neighbours by radio, from what Linux says about its network interfaces.

The interface that counts has the listener's address, or the default route if the listener takes all addresses. Without
such a route, a device is wireless if all its routes are. Whatever cannot be read counts as wired, as does the virtual
interface of a container.
"""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path
from typing import Final

__all__ = ["is_wireless"]

_RADIOS: Final = frozenset(("DEVTYPE=wlan", "DEVTYPE=wwan"))
_DEFAULT_MASK: Final = "00000000"


def is_wireless(host: str, root: Path = Path("/")) -> bool:
    """Return whether a listener on `host` is reached over Wi-Fi or a mobile network. `root` holds `proc` and `sys`."""
    try:
        names = _interfaces_with(host) or _routed_interfaces(root)
        return bool(names) and all(_is_radio(root, name) for name in names)
    except (OSError, ValueError, IndexError):
        return False


def _interfaces_with(host: str) -> list[str]:
    """Return the interfaces that have an address; none if `host` is a name, or stands for all addresses."""
    try:
        address = ip_address(host)
    except ValueError:
        return ["lo"] if host == "localhost" else []
    if address.is_loopback or address.is_unspecified:
        return ["lo"] if address.is_loopback else []
    import ifaddr  # noqa: PLC0415 - few devices listen on one address

    return [
        adapter.name.partition(":")[0]
        for adapter in ifaddr.get_adapters()
        for each in adapter.ips
        if ip_address(each.ip if isinstance(each.ip, str) else each.ip[0]) == address
    ]


def _routed_interfaces(root: Path) -> list[str]:
    """Return the interface of the preferred default route, or else those of all routes."""
    rows = [line.split() for line in (root / "proc/net/route").read_text().splitlines()[1:]]
    defaults = sorted((int(row[6]), row[0]) for row in rows if row[7] == _DEFAULT_MASK)
    return [defaults[0][1]] if defaults else [row[0] for row in rows]


def _is_radio(root: Path, interface: str) -> bool:
    properties = (root / "sys/class/net" / interface / "uevent").read_text()
    return not _RADIOS.isdisjoint(properties.splitlines())
