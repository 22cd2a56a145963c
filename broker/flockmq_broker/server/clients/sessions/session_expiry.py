"""Session expiry: ends the sessions of MQTT 5 clients that stay away for longer than they requested.

The interval starts when the connection ends. Time that passed before a restart of this device is included only if the
clock was synchronised when the client left, and only once it is synchronised again. A Raspberry Pi boots with an old
time, by which a client could seem to have been away for weeks.

Sessions of older clients do not expire; `eviction.py` removes them when there are too many.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.runtime.wall_clock import is_synchronised
from flockmq_broker.mqtt.client_packets import NEVER_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.storage.store.session_journal import SessionJournal

SECOND_S: Final = 1.0
"""The unit of expiry intervals."""
CLOCK_CHECK_S: Final = 10.0
"""Polling interval for clock synchronisation after a start. The value is an estimate."""
RETURN_NS: Final = 24 * 3_600 * 1_000_000_000
"""Restored sessions are treated as if they had been in use for a day, since only their records are stored. So they
outlast otherwise equal sessions for a day. The value is an estimate."""


class SessionExpiry:
    """The timers of absent clients' sessions.

    Args:
        journal: Where changes of persistent sessions are recorded.
        remove: Removes a session.
    """

    def __init__(self, journal: SessionJournal, remove: Callable[[Session], None]) -> None:
        self._journal = journal
        self._remove = remove
        self._timers: dict[str, asyncio.TimerHandle] = {}
        # Sessions whose time away before the start is not yet counted.
        self._restored: set[Session] = set()
        self._clock_check: asyncio.TimerHandle | None = None

    def start(self, sessions: Iterable[Session]) -> None:
        """Start the timers of restored sessions whose clients have not reconnected yet."""
        now_ns = time.monotonic_ns()
        for session in sessions:
            if session.output is None:
                session.used_ns = (now_ns - RETURN_NS, now_ns)
            if session.expiry_s != NEVER_S and session.output is None:
                self._schedule(session, session.expiry_s)
                if session.left_s:
                    self._restored.add(session)
        self._count_time_before()

    def _count_time_before(self) -> None:
        """Subtract the time that clients were away before the start, once the clock is synchronised."""
        if self._restored and not is_synchronised():
            loop = asyncio.get_running_loop()
            self._clock_check = loop.call_later(CLOCK_CHECK_S, self._count_time_before)
            return
        for session in list(self._restored):
            away_s = max(0, int(time.time()) - session.left_s)
            self._schedule(session, session.expiry_s - away_s)

    def client_connected(self, session: Session, expiry_s: int) -> None:
        """Cancel the expiry timer of a session whose client has connected, and record its expiry interval."""
        self.forget(session)
        session.used_ns = (session.used_ns[0] or time.monotonic_ns(), 0)
        if (session.expiry_s, session.left_s) != (expiry_s, 0):
            session.expiry_s, session.left_s = expiry_s, 0
            self._record(session)

    def client_left(self, session: Session) -> None:
        """Start the expiry timer of a persistent session whose client has disconnected."""
        session.used_ns = (session.used_ns[0], time.monotonic_ns())
        if session.expiry_s != NEVER_S:
            session.left_s = int(time.time()) if is_synchronised() else 0
            self._record(session)
            self._schedule(session, session.expiry_s)

    def left_s(self, session: Session) -> int:
        """Return the seconds until a disconnected session expires."""
        timer = self._timers.get(session.client_id)
        if timer is None:
            return session.expiry_s
        left_s = (timer.when() - asyncio.get_running_loop().time()) / SECOND_S
        return max(0, min(session.expiry_s, round(left_s)))

    def forget(self, session: Session) -> None:
        """Drop the timer of a session."""
        self._restored.discard(session)
        if (timer := self._timers.pop(session.client_id, None)) is not None:
            timer.cancel()

    def on_clock_set(self, sessions: Mapping[str, Session]) -> None:
        """Recompute and store the wall times at which absent clients left, after the clock was set."""
        now_s = asyncio.get_running_loop().time()
        for client_id, timer in self._timers.items():
            session = sessions[client_id]
            if session in self._restored:  # its stored time dates from a synchronised clock
                continue
            away_s = session.expiry_s - int((timer.when() - now_s) / SECOND_S)
            session.left_s = int(time.time()) - away_s if is_synchronised() else 0
            self._record(session)

    def close(self) -> None:
        """Cancel all timers. The next start continues with the time that is left."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()
        if self._clock_check is not None:
            self._clock_check.cancel()

    def _schedule(self, session: Session, delay_s: int) -> None:
        self.forget(session)
        loop = asyncio.get_running_loop()
        end = partial(self._remove, session)
        # At least a millisecond: without a delay, uvloop returns a handle that does not know its time.
        self._timers[session.client_id] = loop.call_later(max(0.001, delay_s * SECOND_S), end)

    def _record(self, session: Session) -> None:
        if not session.clean:
            self._journal.record("expires", session.client_id, session.expiry_s, session.left_s)
