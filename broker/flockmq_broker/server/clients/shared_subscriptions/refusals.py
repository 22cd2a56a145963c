"""Tracks the refused messages of a shared subscription: those that the responsible device's members may not read.

The responsible device reports such a message, and any device with a connected member that may read it claims it. So a
message is never passed to a device that would refuse it again.

Rights can only be checked while a client is connected. A device with an absent member therefore keeps the message,
unless some device has reported that this member may not read it. Each device reports when it begins or ceases to keep a
message, and all devices hold the message while any of them keeps it. A device that restarts forgets its reports, so the
others cease to count it as a keeper until it reports again.

A message that no device claims or keeps is dropped, but never reported as done, since a device that is cut off may have
a member that may read it.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.clients.shared_subscriptions.notice import REFUSERS_MAX, Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId
    from flockmq_broker.server.clients.shared_subscriptions.program_member import ProgramMember
    from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage

REPORT_AFTER_S: Final = 3.0
"""How long other devices may take to claim a message before this device adds a report of its own."""
DROP_AFTER_S: Final = 10.0
"""How long a message that nobody keeps is held after the last report. The devices that keep it report well before."""
DROPPED_MAX: Final = 50_000
"""Maximum ids of dropped messages that are remembered (10 MB). The value is that of `subscription.EARLY_MAX`."""


@dataclass(slots=True, eq=False)
class _Refused:
    """What the devices have reported about one refused message."""

    message: SharedMessage
    reported_s: float
    """The monotonic time of the last report of any device."""
    refusers: frozenset[int] = frozenset()
    """The hashes of the persistent members that may not read the message."""
    keepers: frozenset[str] = frozenset()
    """The devices that keep the message for an absent member."""
    is_reviewed: bool = False
    """Whether this device has looked for a member. Until then, the message may be waiting for late reports."""
    is_unreported: bool = False
    """Whether this device must report the message even if nothing about it has changed."""

    def note_waiting(self, now_s: float) -> None:
        """Mark the message as accepted if it has waited for an absent member for longer than the reports take."""
        if self.keepers and now_s > self.reported_s + DROP_AFTER_S:
            self.message.was_accepted = True


class RefusedMessages:
    """The refused messages of one shared subscription on this device."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._refused: dict[MessageId, _Refused] = {}
        self._due: dict[MessageId, Refusal] = {}
        """The reports that this device has yet to send."""
        self._dropped: OrderedDict[MessageId, None] = OrderedDict()
        """The messages that were dropped without being done, oldest first."""
        self._keeper_since: dict[str, int] = {}
        """By other device that has kept a message: the hybrid clock from which it holds messages; 0 if unknown."""
        self._connected: frozenset[int] = frozenset()
        self._absent: frozenset[int] = frozenset()
        """The hashes of the persistent local members that are connected, and of those that are absent."""

    def reviewed(self) -> list[SharedMessage]:
        """Return the refused messages for which this device has already looked for a member."""
        return [refusal.message for refusal in self._refused.values() if refusal.is_reviewed]

    def set_members(
        self,
        members: Iterable[Session | ProgramMember],
        is_absent: Callable[[Session | ProgramMember], bool],
    ) -> None:
        """Record which local members are connected."""
        hashes = [
            (text_hash(member.client_id), is_absent(member))
            for member in members
            if not member.clean
        ]
        self._connected = frozenset(client_hash for client_hash, is_away in hashes if not is_away)
        self._absent = frozenset(client_hash for client_hash, is_away in hashes if is_away)

    def add(self, message: SharedMessage, now_s: float, *, is_own: bool = False) -> None:
        """Add a message. If `is_own`, this device has refused it, and reports it after the first review."""
        reported_s = now_s - REPORT_AFTER_S if is_own else now_s
        refused = self._refused[message.message_id] = _Refused(message, reported_s)
        refused.is_unreported = is_own

    def remove(self, message_id: MessageId) -> None:
        """Forget a message that was claimed, is done or is no longer held."""
        self._dropped.pop(message_id, None)
        if self._refused.pop(message_id, None) is not None:
            self._due.pop(message_id, None)
            if not self._refused:
                self._keeper_since.clear()

    def on_dropped(self, message_id: MessageId) -> None:
        """Remember that a message was dropped without being done."""
        self._dropped[message_id] = None
        if len(self._dropped) > DROPPED_MAX:
            self._dropped.popitem(last=False)

    def was_dropped(self, message_id: MessageId) -> bool:
        """Return whether a message was dropped without being done, so that another device's copy is welcome."""
        return message_id in self._dropped

    def on_report(self, message_id: MessageId, device: str, report: Refusal, now_s: float) -> None:
        """Apply a device's report about a refused message. The device may be this one."""
        refused = self._refused[message_id]
        refused.refusers = _merged(refused.refusers, report.refusers)
        refused.keepers = _with_keeper(refused.keepers, device, keeps=report.keeps)
        refused.message.was_accepted |= report.was_accepted
        refused.reported_s = now_s
        if device == self._device:
            refused.is_unreported = False
            del self._due[message_id]
        elif report.keeps:
            self._keeper_since.setdefault(device, 0)

    def on_announcement(self, device: str, since: int, now_s: float) -> bool:
        """Cease to count a device as a keeper if it has restarted or has no members. Return whether that is the case.

        `since` is the hybrid clock from which the device holds messages, or 0 if it has no members. A restarted device
        is told about the messages again, since it may still have a member that may read them.
        """
        former = self._keeper_since.get(device)
        if former is None:
            return False
        if since and not 0 < former < since:
            self._keeper_since[device] = max(former, since)
            return False
        del self._keeper_since[device]
        for refused in self._refused.values():
            if device in refused.keepers:
                refused.note_waiting(now_s)
                refused.keepers = _with_keeper(refused.keepers, device, keeps=False)
                refused.is_unreported |= bool(since)
                refused.reported_s = now_s
        return True

    def on_new_holder(self) -> None:
        """Report the messages again that this device keeps, so that a device which has joined gets them."""
        for refused in self._refused.values():
            refused.is_unreported |= self._device in refused.keepers

    def review(self, message_id: MessageId, now_s: float) -> float | None:
        """Decide about a message that no connected local member may read, and queue a report if one is needed.

        Returns the time of the next review, 0 if the message waits until members change, or None if it may be dropped.
        """
        refused = self._refused[message_id]
        refused.is_reviewed = True
        refused.note_waiting(now_s)
        refusers = _merged(refused.refusers, self._connected)
        report = Refusal(refusers, not self._absent <= refusers, refused.message.was_accepted)
        if refused.message.is_local:
            refused.message.was_accepted |= report.keeps
            refused.refusers = report.refusers
            return 0.0 if report.keeps else None
        if (
            report.refusers != refused.refusers
            or report.keeps != (self._device in refused.keepers)
            or refused.is_unreported
            or message_id in self._due
        ):
            if now_s < (report_s := refused.reported_s + REPORT_AFTER_S):
                return report_s
            self._due[message_id] = report
            return now_s + REPORT_AFTER_S
        if refused.keepers:
            return 0.0
        drop_s = refused.reported_s + DROP_AFTER_S
        return drop_s if now_s < drop_s else None

    def next_report(
        self, bytes_max: int, messages_max: int
    ) -> tuple[Refusal, list[SharedMessage]] | None:
        """Return the next report with its messages: at most `bytes_max`, or a single message. None if none is due."""
        if not self._due:
            return None
        report = next(iter(self._due.values()))
        batch: list[SharedMessage] = []
        for message_id, its_report in self._due.items():
            message = self._refused[message_id].message
            bytes_max -= message.size_bytes
            if batch and (bytes_max < 0 or len(batch) == messages_max or its_report != report):
                break
            batch.append(message)
        return report, batch

    @property
    def has_due_reports(self) -> bool:
        """Whether `next_report` would return a report."""
        return bool(self._due)

    @property
    def owes_reports(self) -> bool:
        """Whether this device still owes a first report of a message, or is still known as the keeper of one."""
        return any(
            (refusal.is_unreported and not refusal.message.is_local)
            or self._device in refusal.keepers
            for refusal in self._refused.values()
        )


# The following two functions are cached so that the messages of one report share their sets.


@lru_cache(16)
def _merged(refusers: frozenset[int], added: frozenset[int]) -> frozenset[int]:
    return frozenset(sorted(refusers | added)[:REFUSERS_MAX])


@lru_cache(16)
def _with_keeper(keepers: frozenset[str], device: str, *, keeps: bool) -> frozenset[str]:
    return keepers | {device} if keeps else keepers - {device}
