"""`SessionNames`: decides whether a client of amqtt's port has a session of its own, or that of flockmq's port.

With `guarded = true`, a client id names the same session at both ports and on all devices, so a client may move between
them. Otherwise the port's sessions are *amqtt-only*: their names end with AMQTT_ONLY_SUFFIX, and
they stay on their device. They are also amqtt-only if plugins, rules or a public listener give some of the port's
clients other rights, since a shared session would bypass those.

A client that returns finds its session even if an upgrade, `guarded` or a new listener has changed that choice. It
keeps a shared one until a client of flockmq's port uses it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_broker.server.admission.admitted_client import AdmittedClient, AmqttLogin
    from flockmq_broker.server.clients.sessions.session import Session


class SessionNames:
    """The choice for one port.

    Args:
        sessions: The server's sessions by name.
        has_same_rights: Whether the programs of the device have the same rights at both ports.
        is_shared: Whether new sessions are shared, given the same rights.
    """

    def __init__(
        self, sessions: Mapping[str, Session], *, has_same_rights: bool, is_shared: bool
    ) -> None:
        self.has_same_rights = has_same_rights
        self._sessions = sessions
        self._is_shared = is_shared

    def with_login(
        self, client: AdmittedClient, login: AmqttLogin, client_id: str, *, resumes: bool
    ) -> AdmittedClient:
        """Return a client with its login, whose `is_amqtt_only` is decided."""
        amqtt_only = client._replace(amqtt=login._replace(is_amqtt_only=True))
        shared = client._replace(amqtt=login._replace(is_amqtt_only=False))
        may_share = self.has_same_rights and not login.is_remote
        if not may_share or amqtt_only.session_name(client_id) in self._sessions:
            return amqtt_only
        stored = self._sessions.get(shared.session_name(client_id)) if resumes else None
        is_heir = stored is not None and not (stored.clean or stored.record.is_at_own_port)
        return shared if self._is_shared or is_heir else amqtt_only
