"""Applies changes of the users file to a running server, so that a removed user is disconnected without a restart."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mqtt.reason_codes import ADMINISTRATIVE_ACTION

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_broker.security.users.users_file import Users
    from flockmq_broker.server.admission.authentication import ClientAuthenticator
    from flockmq_broker.server.clients.sessions.session import Session


logger = get_logger(__name__)

_USERS_CHECK_S: Final = 1.0  # a removed user stays connected for about this long
_USERS_SETTLE_S: Final = 0.05
"""Time for a program that rewrites the users file in place, as `mosquitto_passwd` does. Users who are missing from a
half-written file would be disconnected. An estimate."""


class UsersWatcher:
    """Polls the users file, and has all sessions checked again when it has changed."""

    def __init__(
        self,
        users: Users,
        sessions: Mapping[str, Session],
        authenticator: ClientAuthenticator,
        recheck_rights: Callable[[], None],
    ) -> None:
        self._users = users
        self._sessions = sessions
        self._authenticator = authenticator
        self._recheck_rights = recheck_rights
        self._applied_version = 0

    async def watch(self) -> None:
        """Watch the users file until cancelled, and apply its changes to the sessions."""
        while True:
            await asyncio.sleep(_USERS_CHECK_S)
            self._users.refresh()
            if self._users.version != self._applied_version:
                await asyncio.sleep(_USERS_SETTLE_S)
                self._users.refresh()
                self._apply()

    def reload(self) -> None:
        """Read the users file even if it seems unchanged, and apply it to the sessions."""
        self._users.refresh(force=True)
        self._apply()

    def _apply(self) -> None:
        users = self._users
        self._applied_version = users.version
        if users.problem:
            logger.error("changes to the users file are not applied: %s", users.problem)
        logger.info("%d users may log in by password", len(users))
        self._recheck_rights()
        for session in list(self._sessions.values()):
            # A client that was admitted without an ACL gets its rules when it connects again.
            if session.output is not None and not self._authenticator.is_current(session.client):
                session.output.drop("an ACL applies to it now", ADMINISTRATIVE_ACTION)
