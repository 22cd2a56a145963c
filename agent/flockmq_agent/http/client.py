"""Describes who has sent a request, and what it may do, which is the same as over MQTT (`flockmq_broker/security/acl/rights.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from aiohttp import BasicAuth, web

from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.security.acl.rights import Right, may

if TYPE_CHECKING:
    from flockmq_broker.security.users.users_file import Users
    from flockmq_broker.server.admission.admitted_client import AdmittedClient

__all__ = ["CLIENT", "HttpClient", "client_of", "name_and_password"]


class HttpClient(NamedTuple):
    """The sender of a request."""

    admitted: AdmittedClient
    device: str
    """The device that it is connected to."""
    secured: bool
    """Whether that device belongs to a fleet with identities."""

    @property
    def name(self) -> str:
        """Role and name, for people."""
        return self.admitted.described("a program on this device")

    def has(self, right: Right) -> bool:
        """Return whether it has a right."""
        return all(
            may(identity, right, self.device, secured=self.secured)
            for identity in self.admitted.identities(self.device)
        )

    @property
    def may_subscribe(self) -> bool:
        """Whether it may read all topics, like MQTT clients. Plugins that decide about topics are not asked here."""
        return self.admitted.access is None

    def may_publish(self, topic: str) -> bool:
        """Return whether it may publish on a topic, by the rules for MQTT clients."""
        return self.may_subscribe and all(
            client_may_publish(topic, self.device, identity, secured=self.secured)
            for identity in self.admitted.identities(self.device)
        )


CLIENT: Final = web.RequestKey("flockmq-client", HttpClient)
"""The key of a request's `HttpClient`."""


def client_of(request: web.Request) -> HttpClient:
    """Return who has sent a request to a route that asks for a login."""
    return request[CLIENT]


def name_and_password(
    credentials: str | None, users: Users | None
) -> tuple[str | None, bytes | None]:
    """Return name and password of an Authorization header; None if it has none."""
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
