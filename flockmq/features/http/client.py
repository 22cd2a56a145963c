"""The identity and rights of an HTTP client, which are the same as over MQTT (`acl/rights.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from aiohttp import BasicAuth, web

from flockmq_broker.api.security import Right, client_may_publish, may

if TYPE_CHECKING:
    from flockmq_broker.api.security import AdmittedClient, Users


class HttpClient(NamedTuple):
    """The sender of a request."""

    admitted: AdmittedClient
    device: str
    """The device that the client is connected to."""
    secured: bool
    """Whether that device belongs to a fleet with identities."""
    has_operator_key: bool = False
    """Whether the device has `operator` in `[http]`, and no users who could be told apart."""

    @property
    def name(self) -> str:
        """The client's role and name, for display."""
        return self.admitted.described("a program on this device")

    @property
    def login(self) -> str:
        """Like `name`, but empty for a client that has not said who it is."""
        user = self.admitted.user
        return "" if user is not None and not user.name else self.admitted.described("")

    @property
    def is_confined(self) -> bool:
        """Whether the ACL limits the client's topics. HTTP and gRPC show all topics, so they refuse such a client."""
        access = self.admitted.access
        return access is not None and access.rules is not None and not access.rules.allow_everything

    @property
    def limit(self) -> str:
        """The message that tells the client what it may do, for a request that it lacks the right for."""
        if self.is_confined:
            return f"{self.name} may only use MQTT, on the topics that the ACL allows"
        return f"{self.name} has read-only access"

    def has(self, right: Right) -> bool:
        """Return whether the client has a right."""
        return not self.is_confined and all(
            may(identity, right, self.device, secured=self.secured)
            for identity in self.admitted.identities(self.device)
        )

    @property
    def is_operator(self) -> bool:
        """Whether the client may act as an operator, for example with the operator's key on this device.

        Without users, that key is for whoever opens the page on the device's own machine without a login.
        """
        is_anonymous = self.admitted.holder is None and self.admitted.plugin_user is None
        return self.may_subscribe and (
            self.has(Right.OPERATE) or (self.has_operator_key and is_anonymous)
        )

    @property
    def may_subscribe(self) -> bool:
        """Whether the client may read all topics. False if topic-access plugins apply, which HTTP does not ask."""
        return self.admitted.access is None or self.admitted.access.allows_everything

    def may_publish(self, topic: str) -> bool:
        """Return whether the client may publish on a topic, by the rules for MQTT clients."""
        return self.may_subscribe and all(
            client_may_publish(topic, self.device, identity, secured=self.secured)
            for identity in self.admitted.identities(self.device)
        )


CLIENT: Final = web.RequestKey("flockmq-client", HttpClient)
"""The key of a request's `HttpClient`."""


def client_of(request: web.Request) -> HttpClient:
    """Return the authenticated client of a request to a route that requires a login."""
    return request[CLIENT]


def name_and_password(
    credentials: str | None, users: Users | None
) -> tuple[str | None, bytes | None]:
    """Return the name and password in an Authorization header; (None, None) if there are none."""
    if credentials is None:
        return None, None
    try:
        login = BasicAuth.decode(credentials, encoding="utf-8")
    except ValueError:  # another scheme, such as a token for a proxy
        return None, None
    name, password = login.login, login.password
    if users is not None:
        name, password = users.split_login(f"{name}:{password}")
    return name, password.encode()
