"""Sends the notices about messages: completions, claims, refusals, and the replicas of messages.

This module decides what goes into each notice, so that it fits into a message. `registry.py` has the timers, and
handles the notices that arrive.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from flockmq_broker.server.clients.queues.queued_message import left_ms
from flockmq_broker.server.clients.shared_subscriptions.notice import (
    MovedMessage,
    SharedSubscriptionNotice,
)
from flockmq_broker.server.clients.shared_subscriptions.shared_message import ANYBODY, SharedMessage
from flockmq_broker.server.clients.shared_subscriptions.subscription import LATE_S, MOVED_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId
    from flockmq_broker.server.clients.shared_subscriptions.notice import MessageIds
    from flockmq_broker.server.clients.shared_subscriptions.subscription import SharedSubscription

REPORTED_BYTES_MAX: Final = 100_000
"""Maximum size of the completions, and of the claims, in one notice, so that both fit into a message."""
_ID_BYTES: Final = 26
"""Size of a message id in JSON, without its origin. A subscription's id has the same size."""
MOVED_BYTES_MAX: Final = 64 * 1024
"""Maximum size of the messages that are handed over in one notice, twice a second. A larger message is sent alone."""
MOVABLE_BYTES_MAX: Final = 180 * 1024
"""The largest message that fits into a notice."""


class Reporter:
    """Tells the other devices about the messages of this device's shared subscriptions.

    Args:
        device: This device.
        groups: The subscriptions by key. The registry adds and removes them.
        notify: Broadcasts a notice at the given QoS. Returns False if the node is full.
        clock: Returns the hybrid clock.
    """

    def __init__(
        self,
        device: str,
        groups: Mapping[str, SharedSubscription],
        notify: Callable[[SharedSubscriptionNotice, int], bool],
        clock: Callable[[], int],
    ) -> None:
        self._device = device
        self._groups = groups
        self._notify = notify
        self._clock = clock

    def report_progress(self) -> bool:
        """Send all unreported completions and claims. Return False if some must be retried later."""
        groups = self._groups
        for group in groups.values():
            group.withdraw_claims()
        while any(group.done or group.taken for group in groups.values()):
            done, taken = self._next_reports("done"), self._next_reports("taken")
            notice = SharedSubscriptionNotice(done=_by_origin(done), taken=_by_origin(taken))
            if taken:
                notice.clock = self._clock()
            if not self._notify(notice, 1):
                return False
            for key, message_ids in done.items():
                del groups[key].done[: len(message_ids)]
            for key, message_ids in taken.items():
                del groups[key].taken[: len(message_ids)]
                groups[key].on_reported(message_ids, notice.clock)
        return True

    def _next_reports(self, kind: Literal["done", "taken"]) -> dict[str, list[MessageId]]:
        batch: dict[str, list[MessageId]] = {}
        left_bytes = REPORTED_BYTES_MAX
        for key, group in self._groups.items():
            for message_id in getattr(group, kind):
                left_bytes -= _ID_BYTES * (1 + (key not in batch)) + len(message_id[0])
                if left_bytes < 0:
                    return batch
                batch.setdefault(key, []).append(message_id)
        return batch

    def replicate_backlog(self, key: str, group: SharedSubscription) -> None:
        """Replicate the local backlog to devices that joined later, and assign them their share of it."""
        now = self._clock()
        batch: list[SharedMessage] = []
        ids_by_owner: dict[str, list[MessageId]] = {}
        for message, new_owner in group.to_replicate(MOVED_BYTES_MAX, now):
            if message.size_bytes <= MOVABLE_BYTES_MAX:
                batch.append(message)
                if new_owner:
                    ids_by_owner.setdefault(new_owner, []).append(message.message_id)
        if not batch:
            return
        notice = SharedSubscriptionNotice(
            clock=now,
            taken=_by_origin({key: [message.message_id for message in batch]}),
            moved=[_moved(key, message) for message in batch],
            given={
                new_owner: _by_origin({key: message_ids})
                for new_owner, message_ids in ids_by_owner.items()
            },
        )
        if not self._notify(notice, 1):
            return  # the messages stay here
        group.on_reported((message.message_id for message in batch), now)
        for new_owner, message_ids in ids_by_owner.items():
            for message_id in message_ids:
                group.on_given(message_id, new_owner, now)

    def report_refused(self, key: str, group: SharedSubscription) -> bool:
        """Send the next report about refused messages, with copies of them. Return whether one was sent."""
        due = group.refused.next_report(MOVED_BYTES_MAX, MOVED_MAX)
        if due is None:
            return False
        report, batch = due
        notice = SharedSubscriptionNotice(
            clock=self._clock(),
            moved=[
                _moved(key, message) for message in batch if message.size_bytes <= MOVABLE_BYTES_MAX
            ],
            given={ANYBODY: _by_origin({key: [message.message_id for message in batch]})},
            refusal=report,
        )
        if not self._notify(notice, 1):
            return False
        for message in batch:
            message.was_copied = True
            group.on_refused(message.message_id, self._device, report)
        return True

    def copy_for_absent(
        self, key: str, group: SharedSubscription, since: int, now_s: float
    ) -> None:
        """Replicate the backlog of absent local members to the devices that joined later.

        That includes the device with the replica of an absent member's session, so the backlog outlasts this device.
        `since` is the hybrid clock from which the latest of these devices holds messages.
        """
        if since <= group.copied_before:
            return
        if now_s < group.settles_s + LATE_S:  # reports may be on the way
            return
        batch = group.only_here(since, MOVED_BYTES_MAX)
        if not batch:
            group.copied_before = since
        moved = [
            _moved(key, message) for message in batch if message.size_bytes <= MOVABLE_BYTES_MAX
        ]
        if not moved or self._notify(SharedSubscriptionNotice(moved=moved), 1):
            for message in batch:
                message.arrived = since  # only devices that join even later get it again
                message.was_copied = True

    def hand_over(self, key: str, messages: Iterable[SharedMessage]) -> bool:
        """Send messages that this device is about to drop. Return False if the node is full."""
        return self._notify(
            SharedSubscriptionNotice(moved=[_moved(key, message) for message in messages]), 1
        )


def _moved(key: str, message: SharedMessage) -> MovedMessage:
    return MovedMessage(key, *message.stored(), left_ms(message.flags))


def _by_origin(reported: dict[str, list[MessageId]]) -> MessageIds:
    batch: MessageIds = {}
    for key, message_ids in reported.items():
        origins = batch[key] = {}
        for origin, clock in message_ids:
            origins.setdefault(origin, []).append(clock)
    return batch
