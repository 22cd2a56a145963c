"""Passes delivered messages to the callbacks of this process. An exception in one is logged, and harms no other.

A callback that waits for the disk, such as a program's subscription, gets messages after their commit, so that a kill
repeats none. Latest values are never stored, and wait only behind an earlier message on their topic. Other callbacks,
such as the world, get each message as soon as it is delivered.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import groupby
from typing import TYPE_CHECKING, TypeAlias

from msgspec.structs import replace

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.tables.write_barrier import HeldMessages
from flockmq_broker.mesh.wire.traffic_classes import is_timely
from flockmq_broker.topics.delivered import Delivered, batch_of
from flockmq_broker.topics.topic_names import is_of_other_site

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent
    from flockmq_broker.mesh.tables.write_barrier import WriteBarrier

logger = get_logger(__name__)

_Subscription: TypeAlias = tuple[Callable[[list[Delivered]], None], tuple[str, ...], bool]
"""A callback, its topic prefixes, and whether it waits for the disk."""


class Subscribers:
    """Delivers messages to a node's in-process callbacks, and holds those that must wait for their commit."""

    def __init__(self, device: str, barrier: WriteBarrier) -> None:
        self._device = device
        self._callbacks: list[_Subscription] = []
        self._held: HeldMessages[tuple[int, Delivered]] = HeldMessages(barrier)
        """The messages that wait for a stalled disk write, each with the number of its batch."""
        self.preview_callbacks: list[Callable[[list[Delivered]], None]] = []
        """The callbacks that also get each obstacle's newest event ahead of a backlog (a "preview")."""
        self._batches = 0
        self._uncommitted: list[list[Delivered]] = []
        """The batches that were delivered ahead of this turn's commit."""
        self._uncommitted_topics: set[str] = set()
        self._waiting_prefixes: tuple[str, ...] = ()
        """The topic prefixes of the subscribers that wait for the disk."""
        self.are_waiting = False
        """Whether one of these subscribers gets a message with the next commit."""
        self.prefixes: tuple[str, ...] = ()
        """The topic prefixes of all subscribers together."""
        self.on_hidden: Callable[[Delivered], None] = lambda _: None
        """Called with each message that the site filter hides from the subscribers."""

    def add(
        self,
        callback: Callable[[list[Delivered]], None],
        prefixes: tuple[str, ...],
        *,
        waits_for_disk: bool,
    ) -> None:
        """Subscribe a callback to the topics that begin with one of `prefixes`, or to all topics if there are none."""
        self._set_callbacks([*self._callbacks, (callback, _shortest(prefixes), waits_for_disk)])

    def remove(self, callback: Callable[[list[Delivered]], None]) -> None:
        """Remove all subscriptions of a callback."""
        self.preview_callbacks = [other for other in self.preview_callbacks if other != callback]
        self._set_callbacks(
            [subscriber for subscriber in self._callbacks if subscriber[0] != callback]
        )

    def _set_callbacks(self, callbacks: list[_Subscription]) -> None:
        """Install a new list of subscriptions. The old list stays unchanged, since a delivery may be iterating it."""
        self._callbacks = callbacks
        self._waiting_prefixes = _shortest(
            [prefix for _, prefixes, waits in callbacks if waits for prefix in prefixes or ("",)]
        )
        self.prefixes = _shortest(
            [prefix for subscriber in callbacks for prefix in subscriber[1] or ("",)]
        )

    def deliver_early(self, event: DeliveryEvent, site: str) -> bool:
        """Pass on the messages of an event ahead of its commit. Return whether a callback got any."""
        batch = self._batch_for(site, event)
        waiting = self._uncommitted_topics
        is_latest = event.is_direct or (event.header is not None and is_timely(event.header))
        if is_latest and not (waiting and any(message.topic in waiting for message in batch)):
            return self._call(batch, batch)
        self._uncommitted.append(batch)
        for message in batch:
            waiting.add(message.topic)
            if message.topic.startswith(self._waiting_prefixes):
                self.are_waiting = True
        return self._call(batch, [])

    def deliver(self, event: DeliveryEvent, site: str) -> None:
        """Pass an event's messages to the callbacks after the turn's commit. Call `on_commit` first."""
        batch = self._batch_for(site, event)
        self._call(batch, self._pass_barrier(batch))

    def deliver_preview(self, event: DeliveryEvent, site: str) -> None:
        """Pass the newest events of some obstacles to the callbacks that take previews."""
        batch = [replace(message, is_preview=True) for message in self._batch_for(site, event)]
        self._call(
            batch,
            batch,
            [
                subscriber
                for subscriber in self._callbacks
                if subscriber[0] in self.preview_callbacks
            ],
        )

    def on_commit(self) -> None:
        """Deliver the messages that have waited for this commit or a stalled one, in their original batches."""
        if free := self._held.release():
            for _, released in groupby(free, lambda numbered: numbered[0]):
                self._call([], [message for _, message in released])
        if batches := self._uncommitted:
            self._uncommitted, self.are_waiting = [], False
            self._uncommitted_topics.clear()
            for batch in batches:
                self._call([], self._pass_barrier(batch))

    def _batch_for(self, site: str, event: DeliveryEvent) -> list[Delivered]:
        """Return the messages of an event, except those that the site filter hides."""
        batch = batch_of(event)
        if not site:
            return batch
        shown = []
        for message in batch:
            if is_of_other_site(message.topic, site):
                self.on_hidden(message)
            else:
                shown.append(message)
        return shown

    def _pass_barrier(self, batch: list[Delivered]) -> list[Delivered]:
        """Hold the messages that must wait for a stalled write, and return the others."""
        if not self._held.barrier.turn:
            return batch
        self._batches += 1
        return [m for m in batch if not self._held.hold(m.topic, (self._batches, m))]

    def _call(
        self, new: list[Delivered], free: list[Delivered], only: list[_Subscription] | None = None
    ) -> bool:
        """Pass `free` to the callbacks that wait for the disk, and `new` to the others. Return whether one ran."""
        has_called = False
        for callback, prefixes, waits_for_disk in self._callbacks if only is None else only:
            batch = free if waits_for_disk else new
            if not batch:
                continue
            matching = [m for m in batch if m.topic.startswith(prefixes)] if prefixes else batch
            try:
                if matching:
                    has_called = True
                    callback(matching)
            except Exception:
                # A fault of the subscriber must not stop the mesh.
                logger.exception("%s: a subscriber failed", self._device)
        return has_called


def _shortest(prefixes: Iterable[str]) -> tuple[str, ...]:
    """Drop the prefixes that a shorter prefix already covers, since each costs one comparison per message."""
    shortest: list[str] = []
    for prefix in sorted(prefixes):
        if not (shortest and prefix.startswith(shortest[-1])):
            shortest.append(prefix)
    return tuple(shortest)
