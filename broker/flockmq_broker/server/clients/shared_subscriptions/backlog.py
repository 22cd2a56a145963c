"""Schedules which messages of a shared subscription this device replicates to the other devices, and when."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId


class ReplicationQueue:
    """The messages that are due for replication. Bounded by those that the subscription holds or has just held."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[MessageId, bool] = OrderedDict()
        """The messages to replicate, in order, each with whether a local program has handed it back."""
        self._is_due = False
        self._due_s = 0.0
        """Monotonic time of the final pass, which replicates everything not yet in `_copied`; 0 if none is planned."""
        self._copied: set[MessageId] = set()

    def plan(self, due_s: float, *, at_once: bool) -> None:
        """Plan to replicate all messages for a device that has joined.

        This happens at `due_s`, when that device's completion reports are known, and with `at_once` also
        immediately.
        """
        self._is_due, self._due_s = self._is_due or at_once, due_s
        self._copied.clear()

    def pass_on(self, message_id: MessageId) -> None:
        """Replicate a message before all others, since another device is to retry it."""
        self._waiting[message_id] = True
        self._waiting.move_to_end(message_id, last=False)

    def waiting(self, now_s: float, own: Iterable[MessageId]) -> OrderedDict[MessageId, bool]:
        """Return the messages among this device's `own` to replicate now. The caller removes those that it sends."""
        is_last = 0 < self._due_s <= now_s
        if self._is_due or is_last:
            uncopied = [message_id for message_id in own if message_id not in self._copied]
            for message_id in uncopied:
                self._waiting.setdefault(message_id, False)
            self._is_due = False
            self._copied.update(uncopied)
        if is_last:
            self._due_s = 0.0
            self._copied.clear()
        return self._waiting
