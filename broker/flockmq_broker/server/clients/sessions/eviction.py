"""Chooses the persistent session that gives way when there are too many sessions or subscriptions.

Programs with random client ids leave a session behind at each connection, which must not displace that of a logger or
of a board that wakes up once a day. Only sessions of absent clients are evicted, in this order:

1. Abandoned sessions of which many have the same filters, as the sessions of one such program have.
2. Other abandoned sessions for which nothing waits.
3. Other abandoned sessions.
4. Sessions in use: their clients are established (`records.py`), and were here within the last week.

Within each class, `flockmq_broker/base/eviction.py` decides. A session in use never gives way to subscriptions.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.eviction import stays_until
from flockmq_broker.server.clients.sessions.records import today

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.limits import Limits

AWAY_DAYS_MAX: Final = 7
"""How long an established client may stay away before its session counts as abandoned: longer than a long weekend. The
value is an estimate."""
ALIKE_SESSIONS_MIN: Final = 8
"""From this number on, abandoned sessions with the same filters are taken to be those of one program. An estimate."""
SMALL_DIVISOR: Final = 4
"""Sessions that are too small to give way to subscriptions can take 1/SMALL_DIVISOR of all subscriptions together."""
_DAY_NS: Final = 86_400 * 1_000_000_000


def least_used(sessions: Iterable[Session], latest: Session) -> Session:
    """Return the session to evict because there are too many. `latest` is chosen only if there is no other."""
    absent = [session for session in sessions if _is_absent(session) and session is not latest]
    return _first_of(_abandoned(absent)) or min(absent, key=_protected_until, default=latest)


def abandoned_with_many_filters(sessions: Iterable[Session], limits: Limits) -> Session | None:
    """Return the session to evict because there are too many subscriptions; None if none is to blame."""
    parts = SMALL_DIVISOR * limits.sessions_max
    large = [
        session
        for session in sessions
        if len(session.subscriptions) > limits.subscriptions_max // parts
        or session.filter_levels > limits.subscription_levels_max // parts
    ]
    return _first_of(_abandoned(list(filter(_is_absent, large))))


def _is_absent(session: Session) -> bool:
    """Return whether a session has neither a connection nor a program in this process."""
    return session.output is None and session.used_ns[1] != 0


def _abandoned(absent: list[Session]) -> list[Session]:
    """Return the sessions that are not in use. The calendar counts, too, since the uptime begins anew at each start."""
    since_ns, since_day = time.monotonic_ns() - AWAY_DAYS_MAX * _DAY_NS, today() - AWAY_DAYS_MAX
    return [
        session
        for session in absent
        if not session.record.is_established
        or session.used_ns[1] < since_ns
        or 0 < session.record.seen_day < since_day
    ]


def _first_of(abandoned: list[Session]) -> Session | None:
    filters = {session: frozenset(session.subscriptions) for session in abandoned}
    alike = Counter(filters.values())

    def rank(session: Session) -> tuple[bool, bool, int]:
        return (
            alike[filters[session]] < ALIKE_SESSIONS_MIN,
            session.waiting > 0,
            _protected_until(session),
        )

    return min(abandoned, key=rank, default=None)


def _protected_until(session: Session) -> int:
    return stays_until(*session.used_ns)
