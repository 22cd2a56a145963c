"""Restores sessions from their stored form, describes them for the store, and corrects their stored times."""

from __future__ import annotations

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.storage.store.session_journal import Change, StoredSession


def restore(router: Router, stored: Iterable[StoredSession]) -> None:
    """Restore the persistent sessions and wills that were stored."""
    shared: list[StoredSession] = []
    for stored_session in stored:
        router.journal.reserve_serials(stored_session.messages)
        if stored_session.client_id.startswith("\0"):
            shared.append(stored_session)
            continue
        if "\0" in stored_session.client_id:
            router.wills.restore(stored_session)
            continue
        _restore_session(router, stored_session)
    for stored_session in shared:  # after their members have been restored
        router.shared_subscriptions.restore(stored_session)
    router.backlogs.restore(router.sessions)
    router.log.early_expiry.on_queues_restored(router.journal.last_serial)


def _restore_session(router: Router, stored: StoredSession) -> Session:
    session = Session(stored.client_id, router.limits, router.counters, router.journal)
    router.sessions[stored.client_id] = session
    session.restore(stored)
    for topic_filter, options in stored.filters.items():
        if matched_filter(topic_filter):  # release 0.1.0 accepted invalid share names
            subscriptions.add_filter(router, session, topic_filter, options)
    return session


def adopt(router: Router, stored: StoredSession) -> Session:
    """Open a session that has migrated here. Its backlog must be in the log, under a cursor with its name."""
    session = _restore_session(router, stored)
    session.keep_waiting(router.may_wait)
    router.journal.changes += session.changes()
    router.backlogs.cursor_of(session)
    router.expiry.client_connected(session, stored.expiry_s)
    router.expiry.client_left(session)
    for topic_filter in stored.filters:
        router.on_subscribed(topic_filter)
    router.ingress.request_flush()
    return session


def describe_all(router: Router) -> list[Change]:
    """Return journal changes that recreate all persistent sessions, wills and shared messages."""
    return [
        *router.wills.changes(),
        *router.shared_subscriptions.changes(),
        *(
            change
            for session in router.sessions.values()
            if not session.clean
            for change in session.changes()
        ),
    ]


def postpone_expiries(router: Router, by_ms: int) -> None:
    """Let the queued messages from before the last reboot expire later. `on_clock_set` must follow."""
    last_serial = router.log.early_expiry.last_serial
    router.shared_subscriptions.postpone_expiries(last_serial, by_ms)
    for session in router.sessions.values():
        session.queue.postpone(last_serial, by_ms)


def on_clock_set(router: Router) -> None:
    """Rewrite all stored wall-clock times, after the clock was set."""
    router.log.follow_clock()
    router.expiry.on_clock_set(router.sessions)
    sessions = [session.expiring() for session in router.sessions.values() if not session.clean]
    _rewrite_messages(router, chain(router.shared_subscriptions.expiring(), *sessions))


def _rewrite_messages(router: Router, messages: Iterator[list[Change]]) -> None:
    """Store messages again, continuing in a later turn when the time slice is over."""
    for batch in messages:
        router.journal.replace(batch)
        if router.slices.is_over():
            router.slices.defer(partial(_rewrite_messages, router, messages))
            break
    router.ingress.request_flush()
