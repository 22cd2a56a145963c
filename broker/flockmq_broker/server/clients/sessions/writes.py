"""Schedules writes to clients: which sessions are written when, and when acknowledgements are held back.

Each session with something to send is written once per turn, at the flush. Messages that arrive outside of a flush are
written early. Acknowledgements are held back while a subscriber lags or the mesh is congested, and those of a turn
until it is durable; their sessions are then written again.

Writing messages counts towards the clients' time slice: 64 KB to one TLS client take 0.2 ms (measured), so a message to
twenty would block the loop for 4 ms. Sessions that are not reached within the slice are written in a later turn,
together with what has arrived for them meanwhile. Replies are small and do not wait for a slice.
"""

from collections.abc import Callable

from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.transport.time_slices import TimeSlices


class WriteScheduler:
    """Schedules the writes of one broker's sessions.

    Args:
        request_flush: Asks for a flush at the end of this turn.
        slices: The time slices of clients.
        fill: Reads the delivery log for a session.
        slowed_topics: The topics whose publishers wait for the log; see `PublisherThrottle`.
    """

    def __init__(
        self,
        request_flush: Callable[[], None],
        slices: TimeSlices,
        fill: Callable[[Session], None],
        slowed_topics: set[str],
    ) -> None:
        self.lagging: set[SessionOutput] = set()  # connections that publishers wait for
        self._fill = fill
        self._slowed_topics = slowed_topics
        self._request_flush = request_flush
        self._slices = slices
        self.dirty: list[Session] = []  # the sessions that the next flush writes
        self._early_writes: list[Session] = []
        self._continuation_scheduled = False  # whether a later turn will continue the early writes
        self._prepared = False
        self._held_back: list[Session] = []  # acknowledgements wait until no client lags
        self._slowed: dict[Session, None] = {}  # acknowledgements wait until no topic is slowed
        self._awaiting_sync: dict[Session, None] = {}  # acknowledgements wait for the disk sync
        self._at_barrier: dict[Session, None] = {}  # messages wait for a stalled write
        self._is_stalled = False  # whether a write was stalled at the last flush
        self._durable = 0
        self._is_stored = True  # whether the last turn was stored
        self._is_congested = False  # whether the mesh was congested at the last flush

    def touch(self, session: Session) -> None:
        """Include a session in the next flush."""
        if not session.dirty:
            session.dirty = True
            self.dirty.append(session)

    def queue_early_write(self, session: Session) -> None:
        """Write a session with the next `write_early`, or with the next flush if that is sooner."""
        session.early_write_queued = True
        self._early_writes.append(session)

    def write_early(self) -> None:
        """Write messages that were routed outside of a flush and need not wait for one."""
        if self._is_stalled:  # only a flush knows which messages may pass
            self._merge_early_writes()
            self._request_flush()
            return
        sessions, self._early_writes = self._early_writes, []
        for number, session in enumerate(sessions):
            if number and self._slices.is_over():
                self._early_writes = sessions[number:]
                self._schedule_continuation()
                return
            if session.write_early():
                self.touch(session)

    def release_held(self) -> None:
        """Include the sessions with messages at the write barrier in the next flush, after the barrier has moved."""
        for session in self._at_barrier:
            self.touch(session)
        self._at_barrier.clear()

    def prepare(self) -> None:
        """Let persistent sessions choose their next messages, so that these can be stored before they are sent."""
        self._prepared = True
        if self._early_writes:
            self._merge_early_writes()
        for session in self.dirty:
            if not session.clean:
                session.prepare()

    def flush(self, result: TurnResult) -> None:
        """Write every session that has something to send."""
        if not self._prepared:
            self.prepare()
        self._prepared = False
        if self._early_writes:  # routed since `prepare`
            self._merge_early_writes()
        was_stored, self._is_stored = self._is_stored, result.committed
        if self._awaiting_sync and (
            result.durable > self._durable or result.committed is not was_stored
        ):
            for session in self._awaiting_sync:
                self.touch(session)
            self._awaiting_sync.clear()
        self._durable = result.durable
        self._is_congested = result.congested
        self._is_stalled = result.barrier is not None
        dirty, self.dirty = self.dirty, []
        hold_back = result.congested or bool(self.lagging)
        for number, session in enumerate(dirty):
            session.dirty = False
            messages = not number or not self._slices.is_over()
            is_slowed = self._hold_if_slowed(session) if self._slowed_topics else False
            session.flush(result, acknowledge=not (hold_back or is_slowed), messages=messages)
            if session.replies.held_back and not is_slowed:
                self._held_back.append(session)
            if session.replies.awaits_sync:
                self._awaiting_sync[session] = None
            if session.uses_log or session.pasts or session.late_topics:
                self._fill(session)
            if session.held is not None:
                self._at_barrier[session] = None
            if session.can_write_more or (session.held is not None and not messages):
                if messages:
                    self.touch(session)
                    self._request_flush()
                else:
                    self.queue_early_write(session)
        if self._early_writes:
            self._schedule_continuation()
        if self._held_back and not hold_back:
            self._release_acknowledgements()

    def on_synced(self, durable: int) -> None:
        """Write the acknowledgements of turns up to `durable`, which need not wait for the next flush."""
        self._durable = durable
        hold_back = self._is_congested or bool(self.lagging)
        waiting, self._awaiting_sync = self._awaiting_sync, {}
        for session in waiting:
            is_slowed = self._hold_if_slowed(session) if self._slowed_topics else False
            session.replies.end_sync(durable, acknowledge=not (hold_back or is_slowed))
            session.write_replies()
            if session.replies.held_back and not is_slowed:
                self._held_back.append(session)
            if session.replies.awaits_sync:
                self._awaiting_sync[session] = None

    def release_publishers(self, output: SessionOutput) -> None:
        """Stop waiting for a lagging connection, and release the acknowledgements unless another one lags."""
        self.lagging.discard(output)
        if not self.lagging:
            self._release_acknowledgements()

    def release_slowed(self) -> None:
        """Send the acknowledgements that waited for the log at once, since the next message may start another wait."""
        self._awaiting_sync.update(self._slowed)
        self._slowed.clear()
        self.on_synced(self._durable)

    def _hold_if_slowed(self, session: Session) -> bool:
        """Return whether a client has published on a slowed topic, and if so, remember its session."""
        if self._slowed_topics.isdisjoint(session.writable_topics):
            return False
        self._slowed[session] = None
        return True

    def _merge_early_writes(self) -> None:
        for session in self._early_writes:
            session.early_write_queued = False
            self.touch(session)
        self._early_writes.clear()

    def _schedule_continuation(self) -> None:
        """Continue with early writes in a later turn."""
        if not self._continuation_scheduled:
            self._continuation_scheduled = True
            self._slices.defer(self._continue)

    def _continue(self) -> None:
        self._continuation_scheduled = False
        self.write_early()
        if self.dirty:
            self._request_flush()

    def _release_acknowledgements(self) -> None:
        for session in self._held_back:
            self.touch(session)
        self._held_back.clear()
        self._request_flush()
