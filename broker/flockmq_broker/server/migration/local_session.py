"""A session of this device that may move, and up to where its client has acknowledged everything."""

from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING

from msgspec import Struct

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.migration.checkpoints import Mark, Marks
from flockmq_broker.server.migration.host import wait_until
from flockmq_broker.server.migration.limits import ENDED_FILTERS_MAX, PROBE_S, TICK_S
from flockmq_broker.server.migration.tap import version_of
from flockmq_broker.server.migration.wire import Has, Number, Row, Standing, Verdict

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.checkpoints import Vector
    from flockmq_broker.server.migration.host import Host

__all__ = ["Held", "Name", "new_number"]


def new_number() -> int:
    """Return a number that no other device chooses."""
    return secrets.randbits(53)


class Name(Struct, array_like=True):
    """What other devices know a session by, as it is stored: see `Row`."""

    key: Number
    line: Number
    epoch: Number
    ahead_ms: Number = 0
    """Wall time since which a device with the session or its copy may lack a change of its filters; or 0."""
    others: frozenset[str] = frozenset()
    """The devices that had the session or its copy. After a restart in a split network, the directory lacks them."""


class Held:
    """One session."""

    def __init__(self, host: Host, session: Session, name: Name) -> None:
        self.session, self.name = session, name
        self.address = ""
        """Of its client."""
        self.visit = new_number()
        self.is_visited = False
        """Whether its client may have got messages that the keeper takes for waiting."""
        self.is_defended = False
        """Whether this connection has been kept against a higher epoch."""
        self.is_given_away = False
        """Whether the machine of this connection has asked for the session elsewhere."""
        self.is_contested = False
        """Whether another device claims it, and its connection has not shown yet that it lives."""
        self.pauses_until_s = 0.0
        """Monotonic time before which the keeper has no room for it."""
        self.doubtful_ids: list[int] = []
        """Packet ids that a killed device may have left in use."""
        self.ended: set[int] = set()
        """The hashes of the filters that have ended since `ahead_ms`."""
        self.is_copy_late = False
        """Whether an answer to its client has waited for the copy in vain, which has not caught up since."""
        self.wants_exact = False
        self.is_changed = True
        """Whether the keeper must hear of it, even if no message is done."""
        self.verdict = Verdict.MISSING
        """The keeper's last one, or WAITING if messages have come since."""
        self.copied_version: int | None = None
        """That of the last report."""
        self.done: Vector = {}
        self.reported: Vector = {}
        """The last `done` that the keeper has."""
        self._host, self._router = host, host.router
        self._version: int | None = None
        self._last_id = session.window.last_id
        self._was_busy = False
        self._in_log, self._in_queue = Marks(), Marks()
        """By positions in the log, and by serials in the journal."""

    @property
    def row(self) -> Row:
        """Its row in the directory."""
        return Row(self.name.key, self.name.line, self.name.epoch, Has.SESSION)

    @property
    def version(self) -> int:
        """The hash of its filters."""
        if self._version is None:
            self._version = version_of(self.session.subscriptions)
        return self._version

    @property
    def is_copied(self) -> bool:
        """Whether the keeper has said that it has a copy with these filters."""
        return self.verdict < Verdict.MISSING and self.copied_version == self.version

    @property
    def standing(self) -> Standing:
        """How it stands with its client."""
        session = self.session
        left_s = None if session.output is not None else self._router.expiry.left_s(session)
        return Standing(self.visit, session.expiry_s, left_s, session.window.oldest_id)

    async def is_alive(self, since_s: float) -> bool:
        """Return whether its client shows soon that it is connected, after a time of the loop's clock."""
        output = self.session.output
        if output is None:
            return False
        is_over = await wait_until(
            lambda: self.session.output is not output or output.is_heard_since(since_s), PROBE_S
        )
        return is_over and self.session.output is not None

    async def speaks(self) -> bool:
        """Return whether its client sends another packet before its connection ends."""
        output, since_s = self.session.output, asyncio.get_running_loop().time()
        while output is not None and self.session.output is output:
            if output.heard_s > since_s:
                return True
            await asyncio.sleep(TICK_S)
        return self.session.output is not None

    def store(self) -> None:
        """Store its name."""
        self._host.store("session", self.session.client_id, self.name)

    def on_copied(self, keeper: str, others: frozenset[str]) -> None:
        """Note that the keeper has its filters. They are ahead no longer if it is the only one of the others."""
        name, others = self.name, others | {keeper}
        ahead_ms = name.ahead_ms if len(others) > 1 else 0
        if not ahead_ms:
            self.ended.clear()
        if (ahead_ms, others) != (name.ahead_ms, name.others):
            name.ahead_ms, name.others = ahead_ms, others
            self.store()

    def on_filter(self, topic_filter: str) -> None:
        """Note that a filter has begun, changed or ended."""
        if not self.name.ahead_ms:
            self.name.ahead_ms = max(1, self._host.log.entries.clock.now_ms())
            self.store()
        if topic_filter not in self.session.subscriptions and len(self.ended) < ENDED_FILTERS_MAX:
            self.ended.add(text_hash(topic_filter))
        # The marks know nothing of the retained messages of a new filter.
        self._version, self.is_changed = None, True
        self._in_log, self._in_queue, self.done, self.reported = Marks(), Marks(), {}, {}

    def follow(self, vector: Vector) -> None:
        """Move `done` on, now that the session has been given all messages up to a vector."""
        session, reader = self.session, self.session.reader
        oldest = session.oldest_serial
        # The copy also has what a client with No Local has published itself.
        if session.window.last_id != self._last_id or self._was_busy or session.skips_own:
            self.verdict = max(self.verdict, Verdict.WAITING)
        self._last_id, self._was_busy = session.window.last_id, oldest is not None or bool(reader)
        if session.replaying:
            return
        if reader is not None and reader.waiting:
            self._in_log.add(Mark(reader.end, vector, 0.0))
            queued = self._in_log.take_upto(reader.position)
        else:
            self._in_log.all.clear()
            queued = Mark(0, vector, 0.0)
        if queued is not None and oldest is not None:
            self._in_queue.add(queued._replace(number=self._router.journal.next_serial()))
        if oldest is None and queued is not None:
            self._in_queue.all.clear()
            self.done = queued.vector
        elif done := self._in_queue.take_upto(oldest or self._router.journal.next_serial()):
            self.done = done.vector
