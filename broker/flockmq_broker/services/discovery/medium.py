"""Finds out whether this device reaches its neighbours by cable or by radio, from the interfaces that its links use.

A link uses the interface that Linux routes its neighbour's address to. Bridges, bonds, VLANs and mesh interfaces have
the medium of the interfaces below them. A tunnel or a container's interface does not show what carries it, and neither
does a system without sysfs. These never count as wired, since leaves rely on wired devices.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.link.link_role import NEUTRAL, WIRED, WIRELESS
from flockmq_broker.services.datagrams.sockets import addresses_towards

if TYPE_CHECKING:
    from collections.abc import Collection

_RADIOS: Final = frozenset(("DEVTYPE=wlan", "DEVTYPE=wwan", "DEVTYPE=bluetooth"))
_ETHERNET: Final = "1"
"""ARPHRD_ETHER of `linux/if_arp.h`."""
_NESTING_MAX: Final = 8
"""Linux stacks no more interfaces than this (MAX_NEST_DEV)."""


class Medium:
    """The medium of one device. `interfaces` is the folder of network interfaces in sysfs."""

    def __init__(self, interfaces: Path = Path("/sys/class/net")) -> None:
        self._folder = interfaces
        self._last: int | None = None
        """What the last links to other machines have shown."""

    def find(self, hosts: Collection[str]) -> int:
        """Return WIRED, WIRELESS or NEUTRAL for a device whose neighbours have these IP addresses.

        One link by radio makes it wireless. Links within the machine count as wired until there has been another.
        """
        own = interfaces_by_address()
        remote = [host for host in map(_unmapped, hosts) if not _is_own(host, own)]
        sources = addresses_towards(remote)
        media = {
            self._of_interface(own[source]) if source in own else NEUTRAL for source in sources
        }
        if WIRELESS in media:
            self._last = WIRELESS
        elif media:
            self._last = self._of_machine(own.values()) if NEUTRAL in media else WIRED
        if self._last is not None:
            return self._last
        return WIRED if hosts and not remote else self._of_machine(own.values())

    def _of_machine(self, addressed: Collection[str]) -> int:
        """Return the medium of a way that is not known: WIRELESS if only radios can carry it, or else NEUTRAL."""
        media = {self._of_interface(name) for name in set(addressed)} - {NEUTRAL}
        return WIRELESS if media == {WIRELESS} else NEUTRAL

    def _of_interface(self, name: str, depth: int = 0) -> int:
        folder = self._folder / name
        try:
            properties = (folder / "uevent").read_text(errors="replace").splitlines()
            lower = [link.name.removeprefix("lower_") for link in folder.glob("lower_*")]
            is_tunnel = (kind := folder / "type").exists() and kind.read_text().strip() != _ETHERNET
        except OSError:
            return NEUTRAL
        if not _RADIOS.isdisjoint(properties) or (folder / "wireless").exists():
            return WIRELESS
        if lower and depth < _NESTING_MAX:
            media = {self._of_interface(lower_name, depth + 1) for lower_name in lower}
            return WIRELESS if WIRELESS in media else WIRED if WIRED in media else NEUTRAL
        # A plain Ethernet card has no DEVTYPE.
        has_type = any(line.startswith("DEVTYPE=") for line in properties)
        return NEUTRAL if has_type or is_tunnel or "virtual" in folder.resolve().parts else WIRED


def interfaces_by_address() -> dict[str, str]:
    """Return the name of the interface for each address of this machine."""
    import ifaddr  # noqa: PLC0415 - a node without an agent does not need it

    try:
        adapters = ifaddr.get_adapters()
    except OSError:
        return {}
    return {
        address.ip if isinstance(address.ip, str) else address.ip[0]: adapter.name.partition(":")[0]
        for adapter in adapters
        for address in adapter.ips
    }


def _unmapped(host: str) -> str:
    """Return an address without the prefix that a dual-stack listener gives to IPv4."""
    return host.removeprefix("::ffff:") if "." in host else host


def _is_own(host: str, own: Collection[str]) -> bool:
    return host.partition("%")[0] in own or host.startswith("127.") or host == "::1"
