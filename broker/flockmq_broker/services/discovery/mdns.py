"""Finds devices of the same site by mDNS, and announces this device.

Each device announces itself as a service of type SERVICE_TYPE, with its site, id, fleet, protocol, incarnation and
medium beside the address, and listens for other announcements. It uses only the interfaces that its broker listens on,
and IPv4 only: a broker on loopback is announced on loopback. Each interface gets only its own addresses. Other sites,
other fleets and this device itself are skipped, and malformed announcements are counted. The address book limits the
devices kept.
Over the same sockets, `repeated_query.py` keeps asking for devices that come into range, and `client_names.py`
announces the device to MQTT clients.

Without multicast (in many containers, behind some access points) nothing is announced or found; `problem` has the
reason, and another attempt follows every AGAIN_S. Announcements are not authenticated: the broker's listener checks who
may use a name. Sources: RFC 6762 and 6763.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

import ifaddr
from zeroconf import Error as ZeroconfError
from zeroconf import (
    IPVersion,
    NonUniqueNameException,
    ServiceStateChange,
    current_time_millis,
)
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.completion import cancel_and_wait
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.link.link_role import MEDIUM_NAMES, UNKNOWN
from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.server.transport.sockets import is_any_ipv6
from flockmq_broker.services.discovery.client_names import ClientEndpoints, ClientNames
from flockmq_broker.services.discovery.interface_zeroconf import InterfaceZeroconf
from flockmq_broker.services.discovery.repeated_query import RepeatedQuery
from flockmq_broker.topics.topic_names import is_id

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from zeroconf import Zeroconf

logger = get_logger(__name__)

SERVICE_TYPE: Final = "_flockmq._tcp.local."
AGAIN_S: Final = 10.0
"""Time between attempts to open the sockets, and between checks of this machine's addresses."""
ANSWER_S: Final = 0.4
"""The duration of the first search. zeroconf sends a query within 120 ms, and a probe with the same question within
250 ms. Devices answer both at once (RFC 6762, 5.4), but an access point may delay a multicast by a beacon of 100 ms."""
ANSWER_STEPS: Final = 8
"""The search is timed in steps, so that it does not end while a slow start blocks the event loop."""
RESOLVE_MS: Final = 2_000
"""Timeout for resolving an announcement that has no address."""
RESOLVING_MAX: Final = 16
"""Maximum concurrent address queries. Further announcements wait for their next repetition. Complete announcements,
which all devices send, need no query."""
INSTANCES_MAX: Final = 1_024
"""Maximum announcements whose withdrawal is tracked, at about 200 bytes each. Further devices are removed only when
they stop answering."""
REPLACED_MS: Final = 1_000
"""How long zeroconf keeps an address that a newer announcement has replaced (RFC 6762, 10.2)."""
LABEL_BYTES_MAX: Final = 63
"""Limit of a label in DNS."""
_MEDIA: Final = {name: medium for medium, name in MEDIUM_NAMES.items()}


class OwnService(NamedTuple):
    """This device's mDNS announcement."""

    device: str
    site: str
    incarnation: int
    host: str
    """Address that its broker listens on."""
    port: int
    fleet: str = ""
    """The id of the fleet's authority; empty for a device without an identity."""


class Mdns:
    """Announces one device and finds others.

    Args:
        service: What to announce.
        found: Called with each announcement of another device of the site.
        lost: Called with the id of a device that withdrew its announcement, or has not repeated it for over an hour.
        clients: The endpoints to announce to MQTT clients; None: announce nothing to them.
        is_on_mesh: Returns whether a device's messages arrive, so that there is no need to look for it.
        seconds_to_tick: See `NodeCore.seconds_to_tick`.
    """

    def __init__(
        self,
        service: OwnService,
        found: Callable[[Neighbour], None],
        lost: Callable[[str], None],
        clients: ClientEndpoints | None = None,
        on_medium: Callable[[str, int], None] = lambda _device, _medium: None,
        is_on_mesh: Callable[[str], bool] = lambda _device: False,
        seconds_to_tick: Callable[[float], float] = lambda period_s: period_s,
    ) -> None:
        self._service = service
        self._found = found
        self._lost = lost
        self._is_on_mesh, self._seconds_to_tick = is_on_mesh, seconds_to_tick
        self._medium = UNKNOWN
        self._has_new_medium = asyncio.Event()
        self._on_medium = on_medium
        """Called after `found`, with the device and the medium that it has announced."""
        self._names: dict[str, str] = {}
        """By instance: the device of each announcement that was reported."""
        self._former: dict[str, str] = {}
        """`_names` from before the sockets were reopened, kept until each device has had time to announce again."""
        self._resolving: dict[str, asyncio.Task[None]] = {}
        self._addresses: list[str] = []
        self._seen_addresses: dict[str, list[str]] = {}
        """By instance: all addresses of the last INSTANCES_MAX devices that were reported, even if they have left."""
        self._has_searched = False
        """Whether all devices in range should have answered."""
        self.client_names = clients and ClientNames(service.device, clients, self._site_addresses)
        self.problem = ""
        """Why no device can be found, or what is wrong with an announcement; empty if all is well."""
        self.of_other_fleet = ""
        """The last device that has announced this site's name for another fleet."""
        self.malformed = 0
        self.last_malformed = ""
        self.skipped = 0
        """Announcements that were skipped because too many queries were running."""

    def has_found_nobody(self) -> bool:
        """Return whether the first search has ended, and no device of the site has ever answered."""
        has_answer = self._seen_addresses or self._resolving
        return self._has_searched and not has_answer

    def set_medium(self, medium: int) -> None:
        """Announce this device's medium from now on."""
        if medium != self._medium:
            self._medium = medium
            self._has_new_medium.set()

    async def run(self) -> None:
        """Announce and listen until cancelled."""
        while True:
            try:
                self._addresses = await own_addresses(self._service.host)
                await self._session()
            except (OSError, RuntimeError, ValueError, ZeroconfError) as error:
                self._report(
                    f"mDNS cannot be used: {str(error) or type(error).__name__}; list seeds instead"
                )
                self._has_searched = True
                await asyncio.sleep(AGAIN_S)

    async def _session(self) -> None:
        """Announce and listen until this machine's addresses change."""
        self._former |= self._names
        self._names = {}
        zeroconf = AsyncZeroconf(zc=InterfaceZeroconf(self._addresses))
        try:
            # The search does not wait for the probes of this device's name, which take over a second.
            browser = AsyncServiceBrowser(
                zeroconf.zeroconf, SERVICE_TYPE, handlers=[self._service_changed]
            )
            tasks = [start_task(self._time_search(), "mDNS search")]
            try:
                own = await self._announce(zeroconf)
                tasks += (
                    start_task(self._announce_to_clients(zeroconf, own), "names for clients"),
                    start_task(self._announce_new_media(zeroconf, own.name), "new media"),
                    start_task(self._keep_asking(zeroconf.zeroconf), "mDNS queries"),
                )
                await self._wait_for_address_change()
            finally:
                for task in tasks:
                    task.cancel()
                await browser.async_cancel()
        finally:
            await cancel_and_wait(*self._resolving.values())
            await _close(zeroconf)

    async def _time_search(self) -> None:
        for _ in range(ANSWER_STEPS):
            await asyncio.sleep(ANSWER_S / ANSWER_STEPS)
        self._has_searched = True

    async def _keep_asking(self, zeroconf: Zeroconf) -> None:
        on_answer = partial(
            self._service_changed, zeroconf, SERVICE_TYPE, state_change=ServiceStateChange.Updated
        )
        await RepeatedQuery(
            zeroconf, SERVICE_TYPE, self._names, self._is_on_mesh, on_answer, self._seconds_to_tick
        ).run()

    async def _announce_to_clients(self, zeroconf: AsyncZeroconf, own: AsyncServiceInfo) -> None:
        if self.client_names is None:
            return
        plain: list[str] = []
        with contextlib.suppress(OSError):  # the plain listener may be IPv6 only
            plain = await own_addresses(self.client_names.clients.host)
        await self.client_names.run(zeroconf, own, [a for a in plain if a in self._addresses])

    def _site_addresses(self) -> set[str]:
        return set(self._addresses).union(*self._seen_addresses.values())

    async def _wait_for_address_change(self) -> None:
        while True:
            await asyncio.sleep(self._seconds_to_tick(AGAIN_S))
            self._report_departed()
            addresses = await own_addresses(self._service.host)
            if addresses != self._addresses:
                return

    def _report_departed(self) -> None:
        """Report the devices that have left while no socket was open."""
        former, self._former = self._former, {}
        for device in sorted(set(former.values()) - set(self._names.values())):
            self._lost(device)

    async def _announce_new_media(self, zeroconf: AsyncZeroconf, name: str) -> None:
        """Update the announcement in place. A goodbye would make the others forget this device."""
        while True:
            await self._has_new_medium.wait()
            self._has_new_medium.clear()
            await (await zeroconf.async_update_service(self._describe(name)))

    def _describe(self, name: str) -> AsyncServiceInfo:
        device, site, incarnation, _, port, fleet = self._service
        key = blake2b(f"{fleet}{site}/{device}/{port}".encode(), digest_size=8).hexdigest()
        return AsyncServiceInfo(
            SERVICE_TYPE,
            name,
            port=port,
            parsed_addresses=self._addresses,
            # The incarnation marks a reboot for devices that still cache the last announcement.
            properties={
                "device": device,
                "site": site,
                "fleet": fleet,
                "protocol": str(PROTOCOL),
                "incarnation": str(incarnation),
                "medium": MEDIUM_NAMES.get(self._medium, ""),
            },
            server=f"flockmq-{key}.local.",
        )

    async def _announce(self, zeroconf: AsyncZeroconf) -> AsyncServiceInfo:
        device, site, *_, fleet = self._service
        self._has_new_medium.clear()
        suffix = fleet and f" ({fleet})"
        label = f"{device} at {site}"[: LABEL_BYTES_MAX - len(suffix)] + suffix
        info = self._describe(f"{label}.{SERVICE_TYPE}")
        try:
            await zeroconf.async_register_service(info)
        except NonUniqueNameException:
            self._report(f"another device of site {site} is also called {device}; rename one")
            await zeroconf.async_register_service(info, allow_name_change=True)
        else:
            self.problem = ""
        return info

    def _service_changed(
        self,
        zeroconf: Zeroconf,
        service_type: str,
        name: str,
        state_change: ServiceStateChange,
    ) -> None:
        """Handle a change. zeroconf passes the arguments by name."""
        if state_change is ServiceStateChange.Removed:
            device = self._names.pop(name, None)
            if device is not None and device not in self._names.values():
                self._lost(device)
            return
        try:
            info = AsyncServiceInfo(service_type, name)
        except ZeroconfError:
            self.malformed += 1
            return
        if info.load_from_cache(zeroconf, current_time_millis() + REPLACED_MS):
            self._read(info)
        elif name not in self._resolving:
            if len(self._resolving) >= RESOLVING_MAX:
                self.skipped += 1
                return
            task = asyncio.get_running_loop().create_task(self._resolve(info, zeroconf))
            self._resolving[name] = task
            task.add_done_callback(lambda _: self._resolving.pop(name, None))

    async def _resolve(self, info: AsyncServiceInfo, zeroconf: Zeroconf) -> None:
        with contextlib.suppress(ZeroconfError, OSError):
            if await info.async_request(zeroconf, RESOLVE_MS):
                self._read(info)
                return
        self.malformed += 1

    def _read(self, info: AsyncServiceInfo) -> None:
        try:
            neighbour = read_announcement(
                info.decoded_properties,
                info.parsed_addresses(IPVersion.V4Only),
                info.port,
                self._service,
                self._addresses,
            )
        except ValueError as error:
            self.malformed += 1
            self.last_malformed = f"{info.name}: {error}"
            return
        if neighbour is None:
            return
        # Releases before 0.16.0 announce no fleet. Dialling them lets the status name those that are too old.
        if (info.decoded_properties.get("fleet") or self._service.fleet) != self._service.fleet:
            self.of_other_fleet = neighbour.name
            return
        if len(self._names) < INSTANCES_MAX:
            self._names[info.name] = neighbour.name
        addresses = info.parsed_addresses(IPVersion.V4Only)
        store_newest(self._seen_addresses, info.name, addresses, INSTANCES_MAX)
        self._found(neighbour)
        self._on_medium(
            neighbour.name, _MEDIA.get(info.decoded_properties.get("medium") or "", UNKNOWN)
        )

    def _report(self, problem: str) -> None:
        if problem != self.problem:
            logger.warning("%s: %s", self._service.device, problem)
        self.problem = problem


async def _close(zeroconf: AsyncZeroconf) -> None:
    """Withdraw all announcements with a single goodbye, and send nothing after it.

    zeroconf would send the goodbye three times. An announcement or a delayed answer can go out between them, and
    receivers drop the later goodbyes as duplicates, so the device would seem to be back.
    """
    goodbye = zeroconf.zeroconf.generate_unregister_all_services()
    if goodbye is not None:
        zeroconf.zeroconf.async_send(goodbye)
    await zeroconf.async_close()


def read_announcement(
    properties: Mapping[str, str | None],
    addresses: Sequence[str],
    port: int | None,
    service: OwnService,
    local_addresses: Sequence[str],
) -> Neighbour | None:
    """Return the address of another device of the site; None for this device and other sites.

    Raises:
        ValueError: It is not the announcement of a device that this one could link to; the message has the reason.
    """
    site, device = properties.get("site") or "", properties.get("device") or ""
    if not is_id(site) or not is_id(device):
        raise ValueError("its site or device is not a valid id")
    if site != service.site or device == service.device:
        return None
    if properties.get("protocol") != str(PROTOCOL):
        raise ValueError(f"it does not use protocol {PROTOCOL}")
    if not port or not addresses:
        raise ValueError("it has no address or no port")
    return Neighbour(device, pick_address(addresses, local_addresses), port)


def pick_address(addresses: Sequence[str], local_addresses: Sequence[str]) -> str:
    """Return the address that shares the most leading bits with one of this machine's addresses.

    An address that this machine has as well is chosen last: container bridges have the same address everywhere.
    """
    local_bits = [int(ipaddress.IPv4Address(address)) for address in local_addresses]

    def nearness(address: str) -> tuple[bool, int]:
        bits = int(ipaddress.IPv4Address(address))
        shared = max((32 - (bits ^ local).bit_length() for local in local_bits), default=0)
        return shared < 32, shared

    return max(addresses, key=nearness)


async def own_addresses(host: str) -> list[str]:
    """Return the IPv4 addresses at which a broker that listens on `host` can be reached.

    Raises:
        OSError: There is none.
        ValueError: The host name is invalid.
    """
    if host == "0.0.0.0" or is_any_ipv6(host):  # noqa: S104 - the address is compared, not bound
        addresses = [ip for adapter in ifaddr.get_adapters() for ip in adapter.ips if ip.is_IPv4]
        hosts = {str(ip.ip) for ip in addresses} - {"127.0.0.1"}
    else:
        loop = asyncio.get_running_loop()
        answers = await loop.getaddrinfo(host, None, family=socket.AF_INET)
        hosts = {str(answer[4][0]) for answer in answers}
    if not hosts:
        raise OSError("this machine has no IPv4 address except loopback")
    return sorted(hosts)
