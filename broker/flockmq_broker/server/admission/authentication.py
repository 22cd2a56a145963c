"""Authenticates clients: by certificate, by user name and password, or anonymously.

Decides, in this order:

1. With TLS, the certificate identifies the client (`flockmq_broker/security/trust.py`).
2. If there are local users, a user name must come with its password (`password_logins.py`). A plain client
   without a name is refused unless the configuration gives it rights. A client with both a certificate and a password
   may do only what both allow. The certificate of a relay does not replace its client's password.
3. If the fleet has identities, links must use TLS. Otherwise a link is accepted only where an anonymous client may act
   as a program of the device.
4. The ACL in the users file limits the topics of users, and of plain clients without a name. A plain link carries all
   topics, so the ACL must allow links explicitly.
5. amqtt's authentication plugins are asked last, and only about plain clients.

Assumes: the client's session has not been touched yet. On failure: `ClientRefusedError` with the CONNACK's return code.
`Trust`, `PasswordLogins` or this module has then counted the reason.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.errors import NotAdmitted
from flockmq_broker.mqtt.client_packets import REFUSED_NOT_AUTHORIZED, REFUSED_UNAVAILABLE, Connect
from flockmq_broker.security.alpn import RELAY_ALPN
from flockmq_broker.security.identity.tls import is_for_links
from flockmq_broker.security.users.users_file import ANYBODY, Anonymous, User
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.server.admission.password_logins import ClientRefusedError, PasswordLogins
from flockmq_broker.server.admission.topic_access import PUBLISH, PluginFailedError, TopicAccess
from flockmq_broker.server.links.link import claimed_device
from flockmq_broker.server.transport.sockets import peer_address

if TYPE_CHECKING:
    import asyncio

    from flockmq_broker.security.acl.topic_rules import TopicRules
    from flockmq_broker.security.identity.member import Holder
    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.admission.plugins import Plugins
    from flockmq_broker.server.limits import Limits
    from flockmq_broker.server.statistics import Counters

_LINK_WITHOUT_RULE: Final = (
    "a link without TLS needs `topic readwrite mesh/v1/#` before the first `user` line of the ACL"
)


class ClientAuthenticator:
    """Authenticates the clients of one broker.

    Args:
        trust: Checks certificates; None if there is no TLS.
        logins: Checks passwords; None if there are no users, and names are ignored.
        anonymous: The rights of plain clients without a name, if there are users.
        plugins: amqtt's plugins; None if none is configured.
        limits: The broker's limits.
        counters: Counts refusals.
    """

    def __init__(
        self,
        trust: Trust | None,
        logins: PasswordLogins | None,
        anonymous: Anonymous,
        plugins: Plugins | None,
        limits: Limits,
        counters: Counters,
    ) -> None:
        self._trust = trust
        self._logins = logins
        self._anonymous = anonymous
        self._plugins = plugins
        self._limits = limits
        self._counters = counters

    @property
    def refuses_anonymous(self) -> bool:
        """Whether a plain client needs a user name, if there are users."""
        return self._anonymous is Anonymous.REFUSED

    async def admit(self, connect: Connect, transport: asyncio.Transport) -> AdmittedClient:
        """Authenticate a client and return its identity.

        Raises:
            ClientRefusedError: The client is not admitted.
        """
        try:
            holder = self._holder(connect.client_id, transport, peer_address(transport))
        except NotAdmitted:
            raise ClientRefusedError from None
        return await self.admit_holder(holder, connect, transport)

    async def admit_holder(
        self, holder: Holder | None, connect: Connect, transport: asyncio.Transport
    ) -> AdmittedClient:
        """Like `admit`, for a client whose certificate of the fleet was accepted already, or that has none."""
        address = peer_address(transport)
        tls = transport.get_extra_info("ssl_object")
        is_relayed = tls is not None and tls.selected_alpn_protocol() == RELAY_ALPN
        own_holder = None if is_relayed else holder
        user = await self._user(connect, own_holder, address)
        client = self.restrict(AdmittedClient(holder, user, client_id=connect.client_id))
        if client.access is not None and claimed_device(client.client_id) is not None:
            raise self.refuse(_LINK_WITHOUT_RULE, address)
        if own_holder is not None or self._plugins is None:
            return client
        return await self._ask_plugins(self._plugins, connect, transport, client, address)

    def restrict(self, client: AdmittedClient) -> AdmittedClient:
        """Return a client with the limits that the ACL sets for it, if any."""
        if self._rules(client) is None:
            return client
        access = TopicAccess(None, self._limits, partial(self._rules, client))
        return client._replace(access=access)

    def is_current(self, client: AdmittedClient) -> bool:
        """Return whether the users file still has the password, role and rules with which a client was admitted."""
        user = client.user
        if self._logins is None or (client.amqtt is not None and client.amqtt.is_own_login):
            return True
        if user is not None and user != ANYBODY and self._logins.users.get(user.name) != user:
            return False
        return self._rules(client) == (None if client.access is None else client.access.rules)

    def _rules(self, client: AdmittedClient) -> TopicRules | None:
        """Return the ACL's rules for a client. None apply to a certificate alone, or to a link that the ACL allows."""
        if self._logins is None or (client.holder is not None and client.user is None):
            return None
        rules = self._logins.users.rules_for(client.user, client.client_id)
        is_link = claimed_device(client.client_id) is not None
        return None if rules is not None and is_link and rules.allow_links else rules

    def _holder(self, client_id: str, transport: asyncio.Transport, address: str) -> Holder | None:
        """Return the identity in a client's certificate; None for an allowed client without TLS.

        Raises:
            NotAdmitted: The certificate is not valid here, or belongs to another device than the client id claims.
        """
        if self._trust is None:
            return None
        peer = claimed_device(client_id)
        connection = transport.get_extra_info("ssl_object")
        if peer is not None and not is_for_links(connection):
            raise self._trust.refuse_link(connection, address)
        if connection is None:
            return None
        fields = transport.get_extra_info("peercert")
        if peer is not None:
            return self._trust.admit_neighbour(fields, peer, address)
        return self._trust.admit(fields, address)

    async def _user(self, connect: Connect, holder: Holder | None, address: str) -> User | None:
        """Return the user that a client's password proves; None if the client needs no password.

        Raises:
            ClientRefusedError: The password is wrong, or is required and missing.
        """
        logins, is_link = self._logins, claimed_device(connect.client_id) is not None
        if logins is None or (is_link and holder is not None):
            return None
        if connect.username is None:
            if holder is not None or self._anonymous is Anonymous.DEVICE:
                return None
            if self._anonymous is Anonymous.VIEWER and not is_link:
                return ANYBODY
            raise logins.refuse_anonymous(address)
        if is_link:  # a user is not a device
            raise ClientRefusedError
        return await logins.login(connect.username, connect.password, address)

    async def _ask_plugins(
        self,
        plugins: Plugins,
        connect: Connect,
        transport: asyncio.Transport,
        admitted: AdmittedClient,
        address: str,
    ) -> AdmittedClient:
        """Ask the authentication plugins about a client, and set up its topic-access checks.

        Raises:
            ClientRefusedError: A plugin refused the client, or failed.
        """
        client = plugins.describe(connect, transport)
        access, plugin_user = admitted.access, None
        try:
            if plugins.authenticates:
                if not await plugins.authorizer.admits(client):
                    raise self.refuse("a plugin refuses it", address)
                plugin_user = connect.username
            if plugins.checks_topics:
                access = TopicAccess(
                    partial(plugins.authorizer.may, client),
                    self._limits,
                    partial(self._rules, admitted),
                )
                if connect.will is not None:  # cached for the later check of the will
                    await access.decide(PUBLISH, connect.will.topic)
        except PluginFailedError as error:
            raise self.put_off(error, address) from None
        return admitted._replace(plugin_user=plugin_user, access=access)

    def put_off(self, failure: PluginFailedError, address: str) -> ClientRefusedError:
        """Like `refuse`, for a login that a plugin has failed to check. The client is told to try again."""
        return self.refuse(f"a plugin failed: {failure}", address, REFUSED_UNAVAILABLE)

    def refuse(
        self, reason: str, address: str, code: int = REFUSED_NOT_AUTHORIZED
    ) -> ClientRefusedError:
        """Count a refused login, and return the exception to raise."""
        self._counters.logins_refused += 1
        self._counters.last_login_refused = f"{reason}, from {address}"
        return ClientRefusedError(code)
