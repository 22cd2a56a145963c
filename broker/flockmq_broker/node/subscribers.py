"""Passes delivered messages to the callbacks of this process. An exception in one is logged, and harms no other."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.write_barrier import HeldMessages
from flockmq_broker.topics.delivered import Delivered, batch_of
from flockmq_broker.topics.topic_names import is_of_other_site

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.events import DeliveryEvent
    from flockmq_broker.mesh.write_barrier import WriteBarrier

__all__ = ["Subscribers"]

logger = get_logger(__name__)


class Subscribers:
    """The callbacks of one node, and the messages that wait for them at the write barrier."""

    def __init__(self, device: str, barrier: WriteBarrier) -> None:
        self._device = device
        self._callbacks: list[tuple[Callable[[list[Delivered]], None], tuple[str, ...], bool]] = []
        self._held: HeldMessages[tuple[int, Delivered]] = HeldMessages(barrier)
        """Each message with the number of its batch."""
        self._batches = 0
        self.prefixes: tuple[str, ...] = ()
        """The topic prefixes of all subscribers together."""

    def add(
        self,
        callback: Callable[[list[Delivered]], None],
        prefixes: tuple[str, ...],
        *,
        waits_for_disk: bool,
    ) -> None:
        """See `Node.subscribe`."""
        self._callbacks.append((callback, prefixes, waits_for_disk))
        self.prefixes = ("",) if "" in self.prefixes or not prefixes else self.prefixes + prefixes

    def deliver(self, event: DeliveryEvent, site: str) -> None:
        """Pass on the messages of an event, except those of other sites."""
        batch = batch_of(event)
        if site:
            batch = [each for each in batch if not is_of_other_site(each.topic, site)]
        free = batch
        if self._held.barrier.turn:
            self._batches += 1
            free = [m for m in batch if not self._held.hold(m.topic, (self._batches, m))]
        self._call(batch, free)

    def release_held(self) -> None:
        """Pass on the messages whose turns are written now, in their original batches."""
        if free := self._held.release():
            for _, batch in groupby(free, lambda each: each[0]):
                self._call([], [message for _, message in batch])

    def _call(self, new: list[Delivered], free: list[Delivered]) -> None:
        """Pass `free` to the callbacks that wait for the disk, and `new` to the others."""
        for callback, prefixes, waits_for_disk in self._callbacks:
            batch = free if waits_for_disk else new
            wanted = [m for m in batch if m.topic.startswith(prefixes)] if prefixes else batch
            try:
                if wanted:
                    callback(wanted)
            except Exception:
                # A fault of the subscriber must not stop the mesh.
                logger.exception("%s: a subscriber failed", self._device)
