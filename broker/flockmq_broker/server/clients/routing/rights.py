"""Keeps sessions within the current rights of their users.

A session ends when its user is removed or its certificate is revoked, whether or not its client is connected. A user
who is merely missing from the file is locked out at once, but keeps its sessions for `MISSING_USER_S`.

Rights to topics can only be checked while the client is there, since a plugin may decide by its password or address. So
they are checked before a client resumes its session, wherever that was stored, and for connected clients after each
change (`topic_rights.py`).

On failure: a client is refused if a plugin fails, or disconnected if it keeps failing, and its session stays as it is.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mqtt.reason_codes import ADMINISTRATIVE_ACTION, UNSPECIFIED_ERROR
from flockmq_broker.security.users.users_file import ANYBODY, Users
from flockmq_broker.server.admission.admitted_client import user_of_session
from flockmq_broker.server.admission.topic_access import (
    PUBLISH,
    PluginFailedError,
    TopicAccess,
    until_answered,
)
from flockmq_broker.server.clients.routing.topic_rights import restrict_session, review_refusals
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

MISSING_USER_S = 3 * 86_400.0
"""How long the sessions of a missing user are kept. A provisioning run that fails on Friday is mended on Monday."""


class SessionRights:
    """Applies changes of users, certificates and topic rights to the sessions of one broker.

    Args:
        router: The broker's sessions.
        users: The local users; None if user names are ignored.
        trust: Checks certificates; None if there is no TLS.
    """

    def __init__(self, router: Router, users: Users | None, trust: Trust | None) -> None:
        self._router = router
        self._users = users
        self._trust = trust
        self._checks: dict[Session, asyncio.Task[None]] = {}
        """The running checks of topic rights, at most one for each connected client."""
        self._grace: dict[str, asyncio.TimerHandle] = {}
        """By session of a missing user: the timer that ends it."""

    def check_identities(self) -> None:
        """End the sessions and wills of removed users and revoked members, and disconnect outdated logins."""
        router = self._router
        for registration in router.wills.all_wills():
            if self._is_user_missing(registration.session):
                router.wills.revoke(registration.session)
        for name in [name for name in self._grace if not self._is_user_missing(name)]:
            self._grace.pop(name).cancel()
        for name, session in list(router.sessions.items()):
            if self._is_revoked(session):
                self._end(session, "its certificate is revoked")
            elif self._is_user_missing(name):
                self._lock_out(session)
            else:
                self._check_login(session)

    def check_topics(self) -> None:
        """Ask again what each connected client may subscribe to, receive and publish."""
        self._router.shared_subscriptions.on_rights_changed()
        for session in self._router.sessions.values():
            if (access := session.access) is not None:
                access.forget_decisions()
                session.writable_topics.clear()
                if (earlier := self._checks.get(session)) is not None:
                    earlier.cancel()
                check = self._check_topics(session, access)
                self._checks[session] = start_task(check, "checking a client's rights")

    def close(self) -> None:
        """Cancel the running checks and timers."""
        for check in self._checks.values():
            check.cancel()
        for timer in self._grace.values():
            timer.cancel()

    def _is_user_missing(self, session_name: str) -> bool:
        users, name = self._users, user_of_session(session_name)
        return users is not None and bool(name) and users.get(name) is None

    def _lock_out(self, session: Session) -> None:
        """Disconnect the client of a missing user, and end its session now or after the grace period."""
        name = session.client_id
        if self._users is not None and self._users.was_removed(user_of_session(name)):
            self._end(session, "the user was removed")
            return
        if session.output is not None:
            session.output.drop("the user is not in the users file", ADMINISTRATIVE_ACTION)
        if name not in self._grace and not session.clean:
            loop = asyncio.get_running_loop()
            self._grace[name] = loop.call_later(MISSING_USER_S, self._end_grace, name)

    def _end_grace(self, name: str) -> None:
        del self._grace[name]
        if (session := self._router.sessions.get(name)) is not None and self._is_user_missing(name):
            self._end(session, "the user is still missing from the users file")

    def _is_revoked(self, session: Session) -> bool:
        serial = session.record.certificate_serial
        return self._trust is not None and bool(serial) and self._trust.is_revoked(serial)

    def _end(self, session: Session, reason: str) -> None:
        self._router.wills.revoke(session.client_id)
        if session.output is not None:
            session.output.close(reason, ADMINISTRATIVE_ACTION)
        if not session.is_removed:
            logger.info("removing the session of %s: %s", session.client_id, reason)
            self._router.shared_subscriptions.on_denied(session.subscriptions)
            self._router.evict(session, LossCause.NO_RIGHTS)

    def _check_login(self, session: Session) -> None:
        """Disconnect a client whose certificate, password or role is outdated. Its session stays."""
        users, (holder, user, *_) = self._users, session.client
        problem = ""
        if holder is not None and self._trust is not None:
            standing = self._trust.standing(holder.certificate)
            problem = "" if standing.is_accepted else f"its certificate is {standing.value}"
        if users is not None and user is not None and user != ANYBODY:
            current = users.get(user.name)
            # The will was permitted for the earlier role.
            if current is None or current.role is not user.role:
                self._router.wills.revoke(session.client_id)
            if current != user:
                problem = "the user was changed"
        if problem and session.output is not None:
            session.output.drop(problem, ADMINISTRATIVE_ACTION)

    async def _check_topics(self, session: Session, access: TopicAccess) -> None:
        name, wills, limits = session.client_id, self._router.wills, self._router.limits

        async def check() -> None:
            for registration in [
                registration for registration in wills.all_wills() if registration.session == name
            ]:
                if not await access.decide(PUBLISH, registration.will.topic):
                    wills.discard(registration)
            await restrict_session(self._router, name, access)
            if session.access is access:
                review_refusals(self._router, session, access)

        try:
            await until_answered(check, limits, limits.plugin_outage_s)
        except PluginFailedError:
            if session.access is access and session.output is not None:
                session.output.drop("a plugin failed", UNSPECIFIED_ERROR)
        del self._checks[session]
