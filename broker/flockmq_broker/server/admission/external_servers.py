"""Lets other servers of a device admit their clients as the broker does, such as the HTTP server.

Decides: what a certificate, or a user name with its password, allows. Wrong passwords and new connections count towards
the same limits as those of MQTT clients. Over TLS a client needs a certificate of the fleet or a password.

Assumes: one event loop, and a broker that was started. On failure: `ConnectRefused` with the CONNACK's return code; the
refusal was counted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mqtt.client_packets import ACCEPTED, Connect
from flockmq_broker.security.users.users_file import ANYBODY
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.server.admission.logins import ConnectRefused, PasswordLogins
from flockmq_broker.server.transport.sockets import peer_address

if TYPE_CHECKING:
    import asyncio

    from flockmq_broker.security.trust import Trust
    from flockmq_broker.security.users.users_file import Users
    from flockmq_broker.server.admission.authentication import ClientAuthenticator
    from flockmq_broker.server.transport.byte_stream import ConnectionTable


class Admission(NamedTuple):
    """What decides who may use a device."""

    authenticator: ClientAuthenticator
    trust: Trust | None
    """None: the device has no identity."""
    users: Users | None
    """None: user names are ignored."""
    logins: PasswordLogins | None
    connections: ConnectionTable

    async def admit(
        self, name: str | None, password: bytes | None, transport: asyncio.Transport
    ) -> AdmittedClient:
        """Return who a client is.

        Raises:
            ConnectRefused: It is not admitted.
        """
        encrypted = transport.get_extra_info("ssl_object") is not None
        if not encrypted or transport.get_extra_info("peercert"):
            connect = Connect(ACCEPTED, "http", username=name, password=password)
            return await self.authenticator.admit(connect, transport)
        address = peer_address(transport)
        if self.logins is None:
            raise ConnectRefused
        if name is None:
            raise self.logins.refuse_anonymous(address)
        return AdmittedClient(None, await self.logins.login(name, password, address))

    def is_valid(self, client: AdmittedClient) -> bool:
        """Return whether a client that was admitted may stay: its certificate is valid, and its user unchanged."""
        holder, user, trust = client.holder, client.user, self.trust
        if holder and trust and not trust.standing(holder.certificate).counts:
            return False
        if user is None or user == ANYBODY or self.users is None:
            return True
        self.users.refresh()
        return self.users.get(user.name) == user
