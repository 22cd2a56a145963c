"""Ends each turn of a node's event loop: everything that arrived during the turn is flushed together.

Decides: the order that the mesh's guarantees depend on, which is finish bundles, send, store, deliver, acknowledge
(docs/developers/architecture.md, "One turn"). When nothing arrives, the mesh's timers decide when the next turn is.

Assumes: everything that changes something requests the end of its turn (`runtime/turn_schedule.py`). On failure: when
the disk cannot be written, everything but acknowledging goes on, and the next turn tries again (`store/commits.py`). An
exception in a subscriber is logged, and its message is lost to that subscriber only.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from typing import TYPE_CHECKING, Final

from flockmq.broker.delivered import Delivered, batch_of
from flockmq.broker.embedded.ingress import TurnResult
from flockmq.broker.mesh.events import (
    CloseLink,
    Deliver,
    DuplicateName,
    Event,
    Gap,
    NameSearchResult,
    ProtocolViolation,
    Replaced,
    Undelivered,
)
from flockmq.broker.topic_names import is_of_other_site

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.broker.embedded.broker import EmbeddedBroker
    from flockmq.broker.links.links import Links
    from flockmq.broker.mesh.mesh import Mesh
    from flockmq.broker.problems import Problems
    from flockmq.broker.publisher import Publisher
    from flockmq.broker.runtime.turn_schedule import TurnSchedule
    from flockmq.broker.store.commits import Commits

__all__ = ["Turn"]

logger = logging.getLogger(__name__)

FEW_MESSAGES: Final = 32
"""After a turn with more, receivers do not get the processor at once. Messages come in crowds then, and cost less if
more of them are handled together."""


class Turn:
    """The turns of one node.

    Args:
        device: This device's id, for the log.
        schedule: Decides when a turn ends.
        mesh: Gives the frames to send and the messages to deliver.
        links: The neighbours to send to.
        broker: The MQTT sessions.
        publisher: Delivers from the mesh to these sessions.
        commits: Stores what a turn changed.
        problems: Where problems are reported.
    """

    def __init__(
        self,
        device: str,
        schedule: TurnSchedule,
        mesh: Mesh,
        links: Links,
        broker: EmbeddedBroker,
        publisher: Publisher,
        commits: Commits,
        problems: Problems,
    ) -> None:
        self._device = device
        self._schedule = schedule
        self._mesh = mesh
        self._links = links
        self._broker = broker
        self._counters = broker.counters
        self._publisher = publisher
        self._commits = commits
        self._problems = problems
        schedule.end_turn = self.flush
        commits.on_durable = broker.on_synced
        commits.is_turn_due = schedule.ends_at_once
        self._subscribers: list[Callable[[list[Delivered]], None]] = []
        self._undelivered_watchers: list[Callable[[Undelivered], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = 0
        self._congestion_ended = asyncio.Event()
        self._last_messages = 0
        """How many messages the last turn has delivered."""
        self._to_clients = 0
        """How many messages clients had been sent when they last got the processor."""
        self._events: list[Event] = []

    @property
    def closed(self) -> bool:
        """Whether no further turn is scheduled, after `close()`."""
        return self._schedule.closed

    def subscribe(self, callback: Callable[[list[Delivered]], None]) -> None:
        """Call back with every message that is delivered, in batches and in order."""
        self._subscribers.append(callback)
        self._publisher.listeners += 1

    def watch_undelivered(self, callback: Callable[[Undelivered], None]) -> None:
        """Call back with each own unicast message that was not acknowledged by its deadline."""
        self._undelivered_watchers.append(callback)

    async def wait_while_congested(self) -> None:
        """Return when no neighbour that reads is far behind, or the node stops."""
        while self._mesh.is_congested and not self.closed:
            await self._congestion_ended.wait()

    def close(self) -> None:
        """Schedule no further turns. `flush` may still be called."""
        self._schedule.closed = True
        self._congestion_ended.set()
        if self._timer is not None:
            self._timer.cancel()

    def finish(self) -> None:
        """End turns until all that was published is sent and stored, large messages included, since the node stops."""
        self._mesh.hurry()
        self.flush()
        while self._commits.unfinished_turn:
            self.flush()

    def flush(self) -> None:
        """End the turn now."""
        mesh, commits, schedule = self._mesh, self._commits, self._schedule
        if self._counters.messages_out != self._to_clients:
            self._let_receivers_run()  # clients were sent messages early
        if schedule.due is not None:
            schedule.due.cancel()  # a timer may have called this
            schedule.due = None
        now_ns, began_ns = time.monotonic_ns(), time.thread_time_ns()
        unfinished = commits.unfinished_turn = mesh.finish_bundles(now_ns, commits.turn + 1)
        committed = True
        if mesh.must_store_before_sending:
            self._route()
            committed = self._commit()
        if self._send_frames(now_ns):
            self._let_receivers_run()
        self._route()
        self._publisher.on_turn_end(unfinished=unfinished > 0)
        committed = self._commit() and committed  # a failed sync is reported only once
        congested = mesh.is_congested
        self._broker.flush(
            TurnResult(
                committed and commits.is_stored,
                congested,
                commits.turn,
                commits.acknowledged,
                commits.problem,
                unfinished > 0,
            )
        )
        if self._counters.messages_out != self._to_clients:
            self._let_receivers_run()
        messages = self._last_messages = self._handle_events() if self._events else 0
        if congested and not schedule.closed:
            self._congestion_ended.clear()
        else:
            self._congestion_ended.set()
        due_ns = mesh.next_timer()
        if (self._timer is None or due_ns < self._timer_ns) and not schedule.closed:
            self._set_timer(
                due_ns, now_ns
            )  # a later one is set when this one fires, which is cheaper
        schedule.on_turn_end(now_ns, time.thread_time_ns() - began_ns, messages)

    # Inside.

    def _send_frames(self, now_ns: int) -> bool:
        """Write frames to the neighbours. Returns whether there were any."""
        sent = False
        for peer in self._mesh.peers_to_serve(now_ns):
            pipe = self._links.pipe_to(peer)
            if pipe is None:
                continue
            room = pipe.ahead_bytes - pipe.unsent_bytes
            frames = self._mesh.frames_to_send(peer, room, now_ns)
            if frames:
                sent = True
                pipe.send(frames)
                if sum(map(len, frames)) >= room:
                    # There may be more, and a socket that took everything does not call back.
                    self._schedule.request()
        return sent

    def _let_receivers_run(self) -> None:
        """Let programs run first that were just sent messages: clients, or neighbours.

        Linux often lets a program that waits for data continue on the processor that has just sent it. It then waits
        until this device has stored the message and given it to its agent. On two cores that took a third of the time
        that a message needed from client to client (measured at 200 a second).

        If another program wants the processor, too, it may go first. So this is called only after messages were sent,
        and once for all receivers. With such a program on each core, messages take as long as without this (measured).
        If nobody waits, it takes 0.3 us.
        """
        self._to_clients = self._counters.messages_out
        if self._last_messages <= FEW_MESSAGES:
            os.sched_yield()

    def _route(self) -> None:
        """Route delivered messages to MQTT sessions: one commit stores the sessions and the mesh's position."""
        events = self._mesh.events
        while events:
            event = events.popleft()
            self._events.append(event)
            if isinstance(event, Deliver):
                self._publisher.deliver(event)

    def _commit(self) -> bool:
        committed = self._commits.commit(self._mesh.take_changes(), self._broker.take_changes())
        if not committed:
            self._broker.changes_lost()
        return committed

    def _handle_events(self) -> int:
        """Pass events to the programs of this process. Returns how many messages were delivered."""
        events, self._events = self._events, []
        delivered = 0
        for event in events:
            match event:
                case Deliver():
                    delivered += len(event.messages)
                    if self._subscribers:
                        self._deliver(event)
                case Replaced():
                    self._broker.on_replaced(event)
                case CloseLink():
                    self._problems.report_closed_link(event)
                    self._links.drop(event.peer)
                case Gap():
                    self._problems.report_gap(event)
                case Undelivered(to, _, _, reason):
                    self._problems.report(f"not delivered to {to}: {reason}")
                    for callback in self._undelivered_watchers:
                        callback(event)
                case NameSearchResult(device, boot, another):
                    self._links.name_check.on_answer(device, boot, name_taken=another)
                case DuplicateName():
                    self._problems.report_namesake(event)
                    if event.must_leave:
                        self._links.drop_all_name_taken()
                case ProtocolViolation(peer, reason):
                    self._problems.report(f"bad frame from {peer}: {reason}")
        return delivered

    def _deliver(self, event: Deliver) -> None:
        batch, site = batch_of(event), self._broker.site
        if site:
            batch = [each for each in batch if not is_of_other_site(each.topic, site)]
            if not batch:
                return
        for callback in self._subscribers:
            try:
                callback(batch)
            except Exception:
                # A fault of the subscriber must not stop the mesh.
                logger.exception("%s: a subscriber failed", self._device)

    def _set_timer(self, due_ns: int, now_ns: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ns, delay_s = due_ns, max(0.0, (due_ns - now_ns) / 1e9)
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer, now_ns = None, time.monotonic_ns()
        if (due_ns := self._mesh.next_timer()) > now_ns:
            self._set_timer(due_ns, now_ns)  # the event was postponed, so no turn is needed
        else:
            self._mesh.handle_timer(now_ns)
            self.flush()
