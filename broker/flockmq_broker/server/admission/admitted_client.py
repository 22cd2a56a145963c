"""The identity of an authenticated client, which determines its rights and the names of its sessions.

`authentication.py` decides who is admitted, and `flockmq_broker/security/acl/permissions.py` what each identity may do.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import unquote

from flockmq_broker.security.identity.member import Holder, Identity, Role
from flockmq_broker.security.users.users_file import User
from flockmq_broker.server.admission.topic_access import TopicAccess

AMQTT_ONLY_SUFFIX: Final = "@port:amqtt"
"""The end of the name of a session that only amqtt's port serves."""
_USER_PART: Final = re.compile(r".*@user:([^@]*)(@plugin:.*|@[^@]+)?", re.DOTALL)


def user_of_session(name: str) -> str:
    """Return the local user in a name that `AdmittedClient.session_name` has made; empty if there is none."""
    match = _USER_PART.fullmatch(name.removesuffix(AMQTT_ONLY_SUFFIX))
    return unquote(match[1]) if match else ""


class AmqttLogin(NamedTuple):
    """A login at amqtt's port: see `clients/amqtt_port/port.py`."""

    username: str
    is_amqtt_only: bool
    """Whether the session belongs to that port: see `session_names.py` there."""
    is_guarded: bool
    """Whether the port has `guarded = true`, without which no session migrates."""
    is_remote: bool = False
    """Whether the client has come over an open network, so that it is no program of the device."""
    is_own_login: bool = False
    """Whether only amqtt's plugins have checked the login, so that the device's users do not apply."""


class AdmittedClient(NamedTuple):
    """The identities of a client. A client without any is treated as a program on this device."""

    holder: Holder | None = None
    """The identity in the client's certificate."""
    user: User | None = None
    """The local user whose password the client gave."""
    plugin_user: str | None = None
    """The user name that amqtt's authentication plugins accepted."""
    access: TopicAccess | None = None
    """Limits the client's topics; None if neither an ACL nor a plugin does."""
    client_id: str = ""
    """The client id for which the ACL's patterns were filled in."""
    amqtt: AmqttLogin | None = None
    """None at flockmq's own port."""

    @property
    def is_amqtt_only(self) -> bool:
        """Whether the client's session belongs to amqtt's port."""
        return self.amqtt is not None and self.amqtt.is_amqtt_only

    @property
    def stays_on_device(self) -> bool:
        """Whether the client's session must not migrate, since other devices may give the client other rights."""
        asks_plugins = self.access is not None and self.access.asks_plugins
        is_unguarded = self.amqtt is not None and not self.amqtt.is_guarded
        return self.plugin_user is not None or self.is_amqtt_only or asks_plugins or is_unguarded

    def identities(self, device: str) -> tuple[Identity | None, ...]:
        """Return the identities that must all permit the client's actions. None stands for a local program."""
        identities: list[Identity | None] = []
        if self.holder is not None:
            identities.append(self.holder.identity)
        if self.user is not None:
            identities.append(self.user.identity(device))
        return tuple(identities) or (None,)

    def is_operator(self, device: str) -> bool:
        """Return whether the client has proved to be an operator."""
        return any(who is not None and who.role is Role.OPERATOR for who in self.identities(device))

    def session_name(self, client_id: str) -> str:
        """Return the name of the client's session.

        Clients choose their own client ids, so the name includes their identity: nobody can take over another client's
        session.
        """
        name = client_id
        if self.user is not None:
            user = self.user.name.replace("%", "%25").replace("@", "%40")  # @ separates the parts
            name += f"@user:{user}"
        if self.plugin_user is not None:
            name += f"@plugin:{self.plugin_user}"
        if self.holder is not None:
            name += f"@{self.holder.identity.name}"
        if name == client_id and "@" in client_id:
            name += "@"
        return name + AMQTT_ONLY_SUFFIX if self.is_amqtt_only else name

    def described(self, client_id: str) -> str:
        """Describe the client's identity, for logs and status output."""
        identities = [self.holder.identity] if self.holder is not None else []
        who = [f"{identity.role} {identity.name}" for identity in identities]
        if self.user is not None:
            who.append(f"user {self.user.name} ({self.user.role})" if self.user.name else "nobody")
        if self.plugin_user is not None:
            who.append(f"user {self.plugin_user}")
        return " and ".join(who) or client_id
