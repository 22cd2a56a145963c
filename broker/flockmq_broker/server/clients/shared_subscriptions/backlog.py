"""Which messages of a shared subscription a device still has to copy to the others, and when."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId

__all__ = ["Backlog"]


class Backlog:
    """The copies that are due. They are never more than the messages that the subscription holds or has just held."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[MessageId, bool] = OrderedDict()
        """In order, and whether a program here has handed the message back."""
        self._is_due = False
        self._due_s = 0.0
        """When to copy what is not `_copied` by then; 0: not planned."""
        self._copied: set[MessageId] = set()

    def plan(self, due_s: float, *, at_once: bool) -> None:
        """Copy everything for a device that has come: when it is known what was done there, and perhaps at once."""
        self._is_due, self._due_s = self._is_due or at_once, due_s
        self._copied.clear()

    def pass_on(self, message_id: MessageId) -> None:
        """Copy a message first, since another device is to try it."""
        self._waiting[message_id] = True
        self._waiting.move_to_end(message_id, last=False)

    def waiting(self, now_s: float, own: Iterable[MessageId]) -> OrderedDict[MessageId, bool]:
        """Return what is to be copied now, of this device's `own` messages. The caller removes what it copies."""
        is_last = 0 < self._due_s <= now_s
        if self._is_due or is_last:
            fresh = [each for each in own if each not in self._copied]
            for message_id in fresh:
                self._waiting.setdefault(message_id, False)
            self._is_due = False
            self._copied.update(fresh)
        if is_last:
            self._due_s = 0.0
            self._copied.clear()
        return self._waiting
