"""Lets MQTT clients find a live device by mDNS: as a service, and by a host name that all devices of a site share.

Clients that browse for `_mqtt._tcp` find each device whose unencrypted listener they can reach, and clients that browse
for `_secure-mqtt._tcp` find each device that has TLS. All devices answer for the shared name, `mqtt.local`, each with
its own addresses. A dead device does not answer, and clients forget it within TTL_S.

The name may belong to another site, or to a machine called mqtt, even one that runs a device. A device therefore probes
before it claims the name, and releases the name as soon as it sees such an owner. Known limit: the name of a machine
that is off gets claimed, and that machine may choose another name when it returns. Sources: RFC 6762 and 6763.
"""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Final, NamedTuple

from zeroconf import (  # type: ignore[attr-defined]  # documented, but missing in its __all__
    DNSAddress,
    DNSOutgoing,
    DNSQuestion,
    current_time_millis,
)
from zeroconf.asyncio import AsyncServiceInfo

from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from zeroconf.asyncio import AsyncZeroconf


logger = get_logger(__name__)

PLAIN_TYPE: Final = "_mqtt._tcp.local."
TLS_TYPE: Final = "_secure-mqtt._tcp.local."
NAME_TYPE: Final = "_flockmq-name._tcp.local."
"""A dummy service type: zeroconf answers only for host names that have a service."""
DEFAULT_NAME: Final = "mqtt"
TTL_S: Final = 10
"""How long clients may remember an address: about as long as they take to notice that its device is dead."""
ANSWER_S: Final = 1.5
"""Time to wait for answers to a probe. A machine repeats an answer after a second at the earliest (RFC 6762, 6)."""
CHECK_S: Final = 10.0
"""Time between checks of who has the name."""
QUERY: Final = 0
A: Final = 1
IN: Final = 1
"""DNS constants: the flags of a query, the record type of an IPv4 address, and its class."""


class ClientEndpoints(NamedTuple):
    """Where clients can connect to this device."""

    host: str
    """Address of the unencrypted listener."""
    port: int
    tls_port: int | None = None
    name: str | None = None
    """The shared name without `.local`; empty: none. None: DEFAULT_NAME if the unencrypted listener is announced."""


class ClientNames:
    """Announces one device to clients, while its sockets for mDNS are open.

    Args:
        device: This device's id.
        clients: Where clients can connect.
        site_addresses: Returns the addresses of all devices of the site, this one's included.
    """

    def __init__(
        self, device: str, clients: ClientEndpoints, site_addresses: Callable[[], set[str]]
    ) -> None:
        self._device = device
        self.clients = clients
        self._site_addresses = site_addresses
        self.state = ""
        """The shared name if this device answers for it, or why it does not; empty if there is none."""

    async def run(
        self, zeroconf: AsyncZeroconf, own: AsyncServiceInfo, plain_addresses: Sequence[str]
    ) -> None:
        """Announce until cancelled. Closing `zeroconf` withdraws the announcements.

        Args:
            zeroconf: The mDNS sockets.
            own: The announcement for other devices. Its label, host name and addresses are reused for clients.
            plain_addresses: The addresses of `own` at which the unencrypted listener can be reached.
        """
        _, port, tls_port, name = self.clients
        label, addresses = own.name.removesuffix(f".{own.type}"), own.parsed_addresses()
        if plain_addresses:
            server = f"plain-{own.server}"
            await _announce(zeroconf, _service(PLAIN_TYPE, label, port, server, plain_addresses))
        if tls_port is not None:
            await _announce(zeroconf, _service(TLS_TYPE, label, tls_port, own.server, addresses))
        if name is None:
            name = DEFAULT_NAME if plain_addresses else ""
        if name:
            shared = _service(
                NAME_TYPE, label, port, f"{name}.local.", plain_addresses or addresses
            )
            await self._keep_name(zeroconf, shared)

    async def _keep_name(self, zeroconf: AsyncZeroconf, shared: AsyncServiceInfo) -> None:
        """Answer for the shared name as long as no foreign host does."""
        assert shared.server is not None
        name, is_answering = shared.server.removesuffix("."), False
        while True:
            if not is_answering:
                question = DNSOutgoing(QUERY)
                question.add_question(DNSQuestion(shared.server, A, IN))
                zeroconf.zeroconf.async_send(question)
                await asyncio.sleep(ANSWER_S)
            foreign = _foreign_addresses(zeroconf, shared.server, self._site_addresses())
            if foreign and is_answering:
                await zeroconf.async_unregister_service(shared)
            elif not foreign and not is_answering:
                await _announce(zeroconf, shared)
            is_answering = not foreign
            self._report(
                f"{name} is taken by {min(foreign)}; choose another mqtt_name in [discovery]"
                if foreign
                else name
            )
            await asyncio.sleep(CHECK_S)

    def _report(self, state: str) -> None:
        if state != self.state:
            logger.info("%s: name for clients: %s", self._device, state)
        self.state = state


def _service(
    kind: str, label: str, port: int, server: str | None, addresses: Sequence[str]
) -> AsyncServiceInfo:
    return AsyncServiceInfo(
        kind, f"{label}.{kind}", port, server=server, parsed_addresses=[*addresses], host_ttl=TTL_S
    )


async def _announce(zeroconf: AsyncZeroconf, service: AsyncServiceInfo) -> None:
    """Announce a service without probing its label: the announcement for other devices has already done that."""
    await zeroconf.async_register_service(service, cooperating_responders=True)


def _foreign_addresses(zeroconf: AsyncZeroconf, server: str, site_addresses: set[str]) -> set[str]:
    """Return the unexpired IPv4 addresses for a name that belong to foreign hosts.

    A record is foreign if no device of this site has the address, or if its TTL exceeds TTL_S: a machine announces its
    own host name for 120 s (RFC 6762, 10).
    """
    now_ms = current_time_millis()
    return {
        socket.inet_ntoa(record.address)
        for record in zeroconf.zeroconf.cache.get_all_by_details(server, A, IN)
        if isinstance(record, DNSAddress)
        and not record.is_expired(now_ms)
        and (record.ttl > TTL_S or socket.inet_ntoa(record.address) not in site_addresses)
    }
