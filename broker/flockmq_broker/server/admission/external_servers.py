"""Lets a device's other servers, such as the HTTP server, authenticate clients in the same way as the broker.

Decides: which rights a certificate, or a user name with its password, grants. Wrong passwords and new connections count
towards the same limits as those of MQTT clients. Over TLS a client needs a certificate of the fleet or a password.

Assumes: one event loop, and a started broker. On failure: `ClientRefusedError` with the CONNACK's return code; the
refusal has already been counted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mqtt.client_packets import ACCEPTED, Connect
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.server.admission.password_logins import ClientRefusedError, PasswordLogins
from flockmq_broker.server.transport.sockets import peer_address

if TYPE_CHECKING:
    import asyncio

    from flockmq_broker.security.trust import Trust
    from flockmq_broker.security.users.users_file import Users
    from flockmq_broker.server.admission.authentication import ClientAuthenticator
    from flockmq_broker.server.transport.byte_stream import ConnectionTable

_CLIENT_ID: Final = "http"


class Admission(NamedTuple):
    """The broker's authentication state, shared with the device's other servers."""

    authenticator: ClientAuthenticator
    trust: Trust | None
    """Validates certificates; None if the device has no identity."""
    users: Users | None
    """The local users; None if user names are ignored."""
    logins: PasswordLogins | None
    connections: ConnectionTable

    async def admit(
        self, name: str | None, password: bytes | None, transport: asyncio.Transport
    ) -> AdmittedClient:
        """Authenticate a client and return its identity.

        Raises:
            ClientRefusedError: The client is not admitted.
        """
        encrypted = transport.get_extra_info("ssl_object") is not None
        if not encrypted or transport.get_extra_info("peercert"):
            connect = Connect(ACCEPTED, _CLIENT_ID, username=name, password=password)
            return await self.authenticator.admit(connect, transport)
        address = peer_address(transport)
        if self.logins is None:
            raise ClientRefusedError
        if name is None:
            raise self.logins.refuse_anonymous(address)
        user = await self.logins.login(name, password, address)
        return self.authenticator.restrict(AdmittedClient(user=user, client_id=_CLIENT_ID))

    def needs_password(self, transport: asyncio.Transport) -> bool:
        """Return whether only a user's password can admit the client of a connection."""
        if self.logins is None or transport.get_extra_info("peercert"):
            return False
        encrypted = transport.get_extra_info("ssl_object") is not None
        return encrypted or self.authenticator.refuses_anonymous

    def is_valid(self, client: AdmittedClient) -> bool:
        """Return whether an admitted client may stay: its certificate is still valid, its user and rules unchanged."""
        holder, trust = client.holder, self.trust
        if holder and trust and not trust.standing(holder.certificate).is_accepted:
            return False
        if self.users is not None:
            self.users.refresh()
        return self.authenticator.is_current(client)
