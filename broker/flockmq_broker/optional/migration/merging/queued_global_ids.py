"""The global ids of the messages in a session's queue and window, which have no room for them.

A global id is stored if its message is still unfinished after SAVE_S, so none is stored for a client that keeps up. A
message whose global id is lost with its device may be repeated after a merge.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from flockmq_broker.optional.migration.limits import EXACT_MESSAGES_MAX
from flockmq_broker.optional.migration.merging.history import exclude
from flockmq_broker.storage.delivery_log.entry import GlobalId

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.server.clients.sessions.session import Session

SAVE_S: Final = 0.1
"""Longer than a client on a local network takes to acknowledge a message."""


def take_stored_global_ids(host: MigrationHost) -> dict[int, GlobalId]:
    """Return the global ids of all sessions by journal serial, and delete them. `restore` stores them again."""
    global_ids: dict[int, GlobalId] = {}
    for name, batch in host.take_stored("stamps", dict[int, GlobalId]):
        global_ids |= batch
        host.store("stamps", name, None)
    return global_ids


class QueuedGlobalIds:
    """The global ids of one session's unfinished messages."""

    def __init__(self, host: MigrationHost, session: Session) -> None:
        self.by_serial: dict[int, GlobalId] = {}
        """The global ids by journal serial, in order."""
        self.last_done: GlobalId | None = None
        """The newest message that the client has acknowledged together with all before it."""
        self._host, self._session = host, session
        self._batches: deque[int] = deque()
        """The last serial of each stored batch, which is also its name."""
        self._saved_serial = 0
        self._timer: asyncio.TimerHandle | None = None

    def restore(self, stored: dict[int, GlobalId]) -> None:
        """Take the global ids of the session's messages from those that were stored."""
        session = self._session
        serials = [
            *session.window.serials.values(),
            *(message[3] for message in session.queue.messages),
        ]
        self.by_serial = {serial: stored[serial] for serial in sorted(serials) if serial in stored}
        self.save()

    def add(self, serial: int, global_id: GlobalId) -> None:
        """Record the global id of the newest message."""
        self.by_serial[serial] = global_id
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SAVE_S, self.save)

    def save(self) -> None:
        """Store the new global ids whose messages are unfinished, and the acknowledgements of the others."""
        self._cancel_timer()
        self._host.router.ingress.request_flush()
        self.drop_finished()
        global_ids = self.by_serial
        if new := list(takewhile(self._saved_serial.__lt__, reversed(global_ids))):
            self._saved_serial = new[0]
            self._batches.append(new[0])
            self._host.store("stamps", str(new[0]), {serial: global_ids[serial] for serial in new})

    def close(self) -> None:
        """Delete the stored global ids."""
        self._cancel_timer()
        self._delete_before(math.inf)

    def drop_finished(self) -> None:
        """Drop the global ids of acknowledged messages, and advance `last_done`."""
        session = self._session
        in_flight, queue = set(session.window.serials.values()), session.queue.messages
        first_queued, oldest = queue[0][3] if queue else math.inf, session.oldest_serial or math.inf
        for serial in list(takewhile(lambda serial: serial < first_queued, self.by_serial)):
            if serial < oldest:
                self.last_done = self.by_serial[serial]
            if serial not in in_flight:
                del self.by_serial[serial]
        self._delete_before(oldest)

    def done_within(self, vector: VersionVector) -> VersionVector | None:
        """Return the part of a vector before the first unfinished message of each stream, after `drop_finished`.

        Returns None if nothing waits, too much does, or a message has no global id.
        """
        unfinished = len(self._session.window.serials) + len(self._session.queue.messages)
        if not 0 < len(self.by_serial) == unfinished <= EXACT_MESSAGES_MAX:
            return None
        done = dict(vector)
        for global_id in self.by_serial.values():
            exclude(done, global_id)
        return done

    def _delete_before(self, serial: float) -> None:
        while self._batches and self._batches[0] < serial:
            self._host.store("stamps", str(self._batches.popleft()), None)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
