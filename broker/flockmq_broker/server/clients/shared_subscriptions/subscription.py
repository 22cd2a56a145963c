"""One device's part of a shared subscription: its local members, and the unfinished messages.

Every device with members holds each message until some device reports it done. One device is responsible for handing it
out (`members.py`, `partitioning.py`), and claims it by reporting it as `taken`. If that device loses its members, or
does not claim the message within UNCLAIMED_S, the next device takes over. So a message can be processed twice after a
failure, and is lost only if all devices that hold it fail.

A message that none of the responsible device's connected members may read is left to all devices (`refusals.py`).

A message on a topic that stays on its device, such as `local/jobs`, waits for the local members. It is neither
replicated nor reported.
"""

from __future__ import annotations

import heapq
import time
from collections import OrderedDict, deque
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt.client_packets import QOS_MASK, RETAIN_AS_PUBLISHED
from flockmq_broker.mqtt.packets import FLAG_RETAIN
from flockmq_broker.server.clients.queues.queued_message import encode_queued
from flockmq_broker.server.clients.sessions.routed_message import with_properties
from flockmq_broker.server.clients.shared_subscriptions.backlog import ReplicationQueue
from flockmq_broker.server.clients.shared_subscriptions.members import (
    LEAD,
    MemberHistory,
    MemberRing,
)
from flockmq_broker.server.clients.shared_subscriptions.program_member import ProgramMember
from flockmq_broker.server.clients.shared_subscriptions.refusals import RefusedMessages
from flockmq_broker.server.clients.shared_subscriptions.shared_message import (
    ANYBODY,
    UNASSIGNED,
    SharedMessage,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.shared_subscriptions.members import MessageId
    from flockmq_broker.server.clients.shared_subscriptions.notice import Refusal
    from flockmq_broker.server.clients.shared_subscriptions.partitioning import Divisions
    from flockmq_broker.server.clients.shared_subscriptions.unfinished import UnfinishedMessages

UNCLAIMED_S: Final = 6.0
"""How long another device may take to claim a message. It claims after CLAIM_S, or LATE_S later if the message reached
it by repair."""
CLAIM_S: Final = 1.0
"""Delay before a message is claimed. Most messages are done sooner, and need no claim."""
LATE_S: Final = 3.0
"""How long a message that arrived by repair waits for completion reports, which are repaired at the same time."""
TAKE_OVER_S: Final = 0.5
"""How long a device that takes over a message waits for competing claims. The later claim wins."""
RETRY_S: Final = 1.0
"""Retry delay for a message that a program has handed back, unless another device gets it at the next tick. A message
that always fails then causes little load. The value is an estimate."""
ACCEPTED_S: Final = 5.0
"""Time after which a refused message has waited in the queue, so that dropping it counts as a loss. It exceeds LATE_S,
since a wait for reports does not count."""
CHECKED_MAX: Final = 500
"""Maximum messages assigned in one batch, which takes 2 ms."""
MOVED_MAX: Final = 500
"""Maximum messages in one notice. Each takes 200 bytes besides its content."""
CLAIMED_MAX: Final = 1_000
"""Maximum messages claimed in one batch, which takes 2 ms."""
HOLDERS_MAX: Final = 1_024
"""Maximum holders that are remembered. A forgotten device only gets the backlog again. The value is an estimate."""
EARLY_MAX: Final = 50_000
"""Maximum reports about messages that have not arrived (10 MB). After a partition, this many reports can be repaired
before their messages."""

_DONE: Final = (0, "")
"""The entry that stands for a completion report in `_early`, in place of the clock and device of a claim."""


class SharedSubscription:
    """Hands out the messages of one shared subscription to this device's members, and holds the unfinished ones.

    Args:
        device: This device.
        name: `$share/{name}/{filter}`.
        messages: The store for the subscription's unfinished messages.
        divisions: The devices among which each origin's messages are distributed.
        wrote: Called with each session that has something to write.
        on_done: Called when there is a message to report as done.
    """

    def __init__(
        self,
        device: str,
        name: str,
        messages: UnfinishedMessages,
        divisions: Divisions,
        wrote: Callable[[Session | ProgramMember], None],
        on_done: Callable[[], None],
    ) -> None:
        self.name = name
        self.messages = messages
        self.members = MemberRing()
        self.sessions: dict[Session | ProgramMember, int] = {}
        """The members on this device, including absent ones, with their subscription options."""
        self.since = 0
        """This device holds the messages published from this hybrid clock on."""
        self.missed_before = 0
        """The hybrid clock at which this device joined the mesh. Despite `since`, it may lack other devices' earlier
        messages."""
        self.copied_before = 0
        """Messages that arrived before this hybrid clock were replicated to other devices, since all local members were
        absent."""
        self.settles_s = 0.0
        """Monotonic time until which messages wait, since the other devices' members are not known yet."""
        self.done: list[MessageId] = []
        self.taken: list[MessageId] = []
        """The completions (`done`) and claims (`taken`) that have yet to be reported to the other devices."""
        self.refused = RefusedMessages(device)
        self.unreadable: list[SharedMessage] = []
        """The accepted messages that were dropped since no member may read them, and have yet to be counted."""
        self.has_lost_rights = False
        """Whether a member was removed for lack of rights, and no member has joined since."""
        self._device = device
        self._divisions = divisions
        self._wrote = wrote
        self._on_done = on_done
        self._round_robin: deque[Session | ProgramMember] = deque()
        self._ready: deque[SharedMessage] = deque()
        """Messages to hand out as soon as a local member is free. Those that were reassigned to another device are
        skipped."""
        self._handed_out: dict[MessageId, Session | ProgramMember] = {}
        self._unclaimed: dict[MessageId, float] = {}
        """The messages that this device is responsible for and has not claimed, with the time of their assignment."""
        self._checks: list[tuple[float, MessageId]] = []
        """A heap of messages to check again, by time. An entry is valid only if its time equals
        `SharedMessage.check_s`."""
        self._known_holds: deque[int] = deque(maxlen=HOLDERS_MAX)
        """The hybrid clocks from which other devices have said that they hold all messages."""
        self._replication = ReplicationQueue()
        self._early: OrderedDict[MessageId, tuple[int, str]] = OrderedDict()
        """Reports that arrived before their messages: `_DONE`, or the clock and device of a claim."""
        self._has_member_changes = False
        """Whether local members or their rights have changed since the refused messages were last checked."""

    # Members.

    def add(self, session: Session | ProgramMember, options: int) -> None:
        """Add a member, or change its options."""
        if session not in self.sessions:
            self._round_robin.append(session)
        if isinstance(session, ProgramMember):
            session.hand_out = self.hand_out
        self.sessions[session] = options
        self.has_lost_rights = False
        self.recheck_refused()
        if not session.clean:
            self.messages.start_storing()

    def remove(self, session: Session | ProgramMember) -> None:
        """Remove a member. It keeps its unacknowledged messages until its connection ends."""
        if self.sessions.pop(session, None) is not None:
            self._round_robin.remove(session)
            if self.sessions:  # with no members left, keep storing: the last one may return
                self.messages.is_stored = any(not member.clean for member in self.sessions)

    def recheck_refused(self) -> None:
        """Have the next `check` look at the refused messages again, since members or their rights have changed."""
        self._has_member_changes = True

    def client_left(self, session: Session | ProgramMember) -> None:
        """Redeliver the unacknowledged messages of a disconnected member to other members."""
        unacknowledged = [name for name, member in self._handed_out.items() if member is session]
        for message_id in reversed(unacknowledged):
            del self._handed_out[message_id]
            message = self.messages.by_id.get(message_id)
            if message is None:
                continue
            if message.responsible == self._device:
                self._ready.appendleft(message)
            else:
                self._check_at(message, time.monotonic())
        self.hand_out()

    def set_members(
        self,
        device: str,
        steps: MemberHistory,
        holds: int,
        settle_s: float,
        *,
        is_new: bool = False,
    ) -> None:
        """Set a device's connected members, and the hybrid clock from which it holds all messages.

        If the device was without members in between, its messages are reassigned after `settle_s`, by when its reports
        have arrived. `is_new` means that it never had members before, so there are no reports to wait for.
        """
        former, was_empty = self.members.since(device), not self.members
        self.members.set(device, steps, holds)
        if holds and device != self._device and holds not in self._known_holds:
            self._on_new_holder(holds)
        now_s = time.monotonic()
        if former and former != self.members.since(device):
            self._release(device, now_s + settle_s)
        if steps and former != self.members.since(device) and device != self._device:
            self._replication.plan(now_s + LATE_S, at_once=is_new)
        if was_empty and self.members:
            self.settles_s = max(self.settles_s, now_s + settle_s)
            self._release("", self.settles_s)

    def _on_new_holder(self, holds: int) -> None:
        """Date all unfinished messages before `holds`, since the new holder may lack them whatever its clock shows."""
        self._known_holds.append(holds)
        self.refused.on_new_holder()
        self.recheck_refused()
        self.copied_before = min(self.copied_before, holds - 1)
        for message in self.messages.by_id.values():
            message.arrived = min(message.arrived, holds - 1)

    def _release(self, device: str, until_s: float) -> None:
        for message in self.messages.by_id.values():
            if message.responsible == device and message.message_id not in self._handed_out:
                message.responsible, message.claimed, message.attempt = UNASSIGNED, 0, 0
                message.is_offered = False
                self._check_at(message, until_s)
        if device == self._device:
            self._ready.clear()
            self._unclaimed.clear()

    # Messages.

    def offer(self, message: SharedMessage, *, late: bool) -> None:
        """Accept a matching message.

        `late` means that it arrived by repair, so others may have claimed or finished it.
        """
        message_id = message.message_id
        if message_id in self.messages.by_id or self._early.get(message_id) == _DONE:
            # Duplicates may follow.
            return
        early = self._early.pop(message_id, None)
        if not message.qos:
            if self._choose(message) == self._device:
                self._hand_to_next(message)
            return
        message.received_s = time.monotonic()
        self.messages.add(message)
        now_s = time.monotonic()
        if early is not None:
            message.claimed, message.responsible = early
            if message.responsible == ANYBODY:
                self.refused.add(message, now_s)
        settles_s = 0.0 if self._divisions.of(message_id) else self.settles_s
        waits = now_s < settles_s or self._divisions.waits(message_id, now_s)
        if late or early is not None or waits:
            self._check_at(message, max(settles_s, now_s + LATE_S * late))
        else:
            self._assign(message)
            if len(self._ready) == 1:  # otherwise no member was free a moment ago
                self.hand_out()

    def offer_moved(self, message: SharedMessage, now: int, *, is_given: bool) -> None:
        """Accept another device's replica of a message, unless this device must have had and finished it already.

        A timestamp ahead of `now` does not prove that, since its origin's clock is wrong. A message that `is_given` to
        this device is always accepted, since no other device would hand it out.
        """
        has_had = self._complete_since <= message.message_id[1] <= now + LEAD
        if is_given or not has_had or self.refused.was_dropped(message.message_id):
            self.offer(message, late=True)

    @property
    def _complete_since(self) -> int:
        """The hybrid clock from which this device received every message, so any that it does not hold is done."""
        return max(self.since, self.missed_before)

    def restore(self, messages: Iterable[SharedMessage]) -> None:
        """Restore the messages that were stored before the last start."""
        for message in messages:
            message.was_accepted = True
            self.messages.add(message)
            self._check_at(message, time.monotonic() + LATE_S)

    def drop_expired(self) -> None:
        """Drop the messages that have expired, and flockmq's own values that are superseded."""
        self.drop(list(filter(self.messages.note_if_expired, self.messages.by_id.values())))
        self.drop(self.messages.obsolete())

    def drop_oldest(self) -> None:
        """Drop the oldest message, since there are too many."""
        self._forget(next(iter(self.messages.by_id)))

    def _check_at(self, message: SharedMessage, at_s: float) -> None:
        message.check_s = at_s
        heapq.heappush(self._checks, (at_s, message.message_id))

    def _choose(self, message: SharedMessage) -> str:
        if message.is_local:
            return self._device
        among = self._divisions.of(message.message_id)
        return self.members.choose(message.message_id, message.attempt, among)

    def _assign(self, message: SharedMessage) -> None:
        """Decide which device hands out a message."""
        message.responsible = self._choose(message)
        message.check_s = 0.0
        if message.is_local:
            self._ready.append(message)
        elif message.responsible == self._device and message.attempt:
            self.taken.append(message.message_id)
            self._check_at(message, time.monotonic() + TAKE_OVER_S)
        elif message.responsible == self._device:
            self._ready.append(message)
            self._unclaimed[message.message_id] = time.monotonic()
        elif message.responsible:
            self._check_at(message, time.monotonic() + UNCLAIMED_S)
        else:
            message.was_accepted = True

    def hand_out(self) -> None:
        """Give waiting messages to members that are free."""
        while self._ready:
            message = self._ready[0]
            message_id = message.message_id
            if (
                message.responsible != self._device
                or message_id in self._handed_out
                or self.messages.by_id.get(message_id) is not message  # done elsewhere
            ):
                self._ready.popleft()
            elif self.messages.note_if_expired(message):
                self._ready.popleft()
                self._finish(message)
            elif self._hand_to_next(message):
                self._ready.popleft()
            else:
                return

    def is_absent(self, member: Session | ProgramMember) -> bool:
        """Return whether a member is not connected, or a plugin's refusal has suspended its subscription."""
        access = member.access
        return member.output is None or (access is not None and self.name in access.refused.filters)

    def _hand_to_next(self, message: SharedMessage) -> bool:
        """Give a message to the next free member, round-robin. Return False if no member accepts it now."""
        is_refused = is_awaited = False
        for _ in range(len(self._round_robin)):
            session = self._round_robin[0]
            self._round_robin.rotate(-1)
            if self.is_absent(session):
                continue
            may_read = _may_read(session, message, self._ready)
            if may_read is None and message.qos:  # at QoS 0, the session waits for the plugins
                return False
            if may_read is False:
                is_refused = True
            # A busy program accepts QoS 0 anyway, since it has a queue.
            elif session.takes_shared or (not message.qos and isinstance(session, ProgramMember)):
                self._deliver(message, session)
                self._wrote(session)
                return True
            else:
                is_awaited = True
        if is_awaited or not is_refused:
            return False
        if message.qos:
            self._leave_to_anybody(message, is_own=True)
        return True

    def _leave_to_anybody(self, message: SharedMessage, *, is_own: bool) -> None:
        """Mark a message as refused. `is_own` means that this device has refused it."""
        now_s = time.monotonic()
        message.was_accepted |= now_s > message.received_s + ACCEPTED_S
        # An unassigned message may be waiting for the reports that are repaired together with it.
        at_s = max(now_s, message.check_s if message.responsible == UNASSIGNED else 0.0)
        message.responsible, message.is_offered, message.attempt = ANYBODY, False, 0
        # The former claim must not outrank the next one, whose device may have a clock that is behind.
        message.claimed = message.reported = 0
        self._unclaimed.pop(message.message_id, None)
        self.refused.add(message, now_s, is_own=is_own)
        self._check_at(message, at_s)

    def _deliver(self, message: SharedMessage, session: Session | ProgramMember) -> None:
        message.was_accepted = True
        if isinstance(session, ProgramMember):
            if message.qos:
                self._handed_out[message.message_id] = session
            session.deliver(message, partial(self._on_processed, message) if message.qos else None)
            return
        options, flags, content = self.sessions[session], message.flags, message.payload
        if not options & RETAIN_AS_PUBLISHED:
            flags &= ~FLAG_RETAIN
        if session.mqtt5:
            flags, content = with_properties(
                flags, content, message.forwarded_properties, (options,)
            )
        qos = min(message.qos, options & QOS_MASK)
        flags = flags & ~0x06 | qos << 1
        if not session.takes(flags, message.topic_field, content):
            self._finish(message)
            return
        if qos == 1:
            self._handed_out[message.message_id] = session
            acknowledged = partial(self._on_acknowledged, message)
            session.deliver_shared(flags, message.topic_field, content, acknowledged)
            return
        if qos:  # from now on the session must complete the delivery (4.8.2-4)
            session.send_now(flags, message.topic_field, content)
        else:
            field = message.topic_field
            session.deliver_qos0(encode_queued(flags, field, content, 0, mqtt5=session.mqtt5))
        self._finish(message)

    def _on_processed(self, message: SharedMessage, is_done: bool) -> None:  # noqa: FBT001 - a callback
        """Note that a program is done with a message, or has handed it back."""
        if is_done:
            self._on_acknowledged(message)
        elif self._handed_out.pop(message.message_id, None) is not None:
            self._check_at(message, time.monotonic() + RETRY_S)
            if len(self.members) > 1 and not message.is_local:
                self._replication.pass_on(message.message_id)
            self.hand_out()

    def _on_acknowledged(self, message: SharedMessage) -> None:
        self._handed_out.pop(message.message_id, None)
        self._finish(message)
        self.hand_out()

    def _finish(self, message: SharedMessage) -> None:
        if self._end(message.message_id) and not message.is_local:
            self.done.append(message.message_id)
            self._on_done()

    def _end(self, message_id: MessageId) -> bool:
        """Drop a message that is done. Returns False if this device does not have it."""
        was_present = self._forget(message_id)
        if not was_present or message_id[1] < self._complete_since:
            # It may still arrive, or arrive again.
            self._note_early(message_id, _DONE)
        return was_present

    def _note_early(self, message_id: MessageId, report: tuple[int, str]) -> None:
        self._early[message_id] = report
        if len(self._early) > EARLY_MAX:
            self._early.popitem(last=False)

    def _forget(self, message_id: MessageId) -> bool:
        """Drop a message. Returns False if this device does not have it."""
        self.refused.remove(message_id)
        if not self.messages.remove(message_id):
            return False
        self._unclaimed.pop(message_id, None)
        return True

    # The other devices.

    def on_done(self, message_id: MessageId) -> None:
        """Drop a message that a member of another device has acknowledged.

        If this device has sent a copy, it repeats the report. After a partition, the copy may reach a device that has
        joined too late for the first report.
        """
        message = self.messages.by_id.get(message_id)
        if message is not None and message.was_copied:
            self._finish(message)
        else:
            self._end(message_id)

    def on_taken(self, message_id: MessageId, device: str, clock: int) -> None:
        """Apply another device's claim of a message, made at `clock`, unless a later claim wins."""
        since = self.members.since(device)
        if clock < since - LEAD:  # stale: the device was without members since then
            return
        message = self.messages.by_id.get(message_id)
        if message is None:
            if self._early.get(message_id) != _DONE:
                self._note_early(message_id, (clock, device))
        elif (clock, device) < (message.reported, self._device):
            return  # this device's later claim wins
        elif (clock, device) > (message.claimed, message.responsible):
            self.refused.remove(message_id)
            message.claimed, message.responsible, message.is_offered = clock, device, False
            self._unclaimed.pop(message_id, None)
            self._check_at(message, time.monotonic() + LATE_S)
        elif device == message.responsible:
            message.is_offered = False

    def on_refused(self, message_id: MessageId, device: str, report: Refusal) -> None:
        """Apply a device's report that its members may not read a message, unless another device has claimed it."""
        message = self.messages.by_id.get(message_id)
        if message is None:
            if self._early.get(message_id, (0, device))[1] == device:
                self._note_early(message_id, (0, ANYBODY))
            return
        if message.responsible != ANYBODY:
            is_claimed = message.claimed or message.responsible == self._device
            if (is_claimed and message.responsible != device) or message_id in self._handed_out:
                return
            self._leave_to_anybody(message, is_own=False)
        now_s = time.monotonic()
        self.refused.on_report(message_id, device, report, now_s)
        if not message.check_s:
            self._check_at(message, now_s)

    def on_reported(self, message_ids: Iterable[MessageId], clock: int) -> None:
        """Record that this device's claims of these messages were sent."""
        for message_id in message_ids:
            if self._is_here(message_id):
                message = self.messages.by_id[message_id]
                message.claimed = message.reported = clock

    def check(self) -> bool:
        """Assign the messages that are due, and collect the claims to report. Return whether more work is due."""
        now_s = time.monotonic()
        if self._has_member_changes:
            self._has_member_changes = False
            self.refused.set_members(self.sessions, self.is_absent)
            for refused in self.refused.reviewed():
                if not 0 < refused.check_s <= now_s:
                    self._check_at(refused, now_s)
        for _ in range(CHECKED_MAX):
            if not self._checks or self._checks[0][0] > now_s:
                break
            at_s, message_id = heapq.heappop(self._checks)
            message = self.messages.by_id.get(message_id)
            if message is None or message.check_s != at_s or message_id in self._handed_out:
                continue
            if message.responsible != ANYBODY:
                self._check(message, now_s)
            elif not self._check_refused(message, now_s):
                self._check_at(message, at_s)
                break
        for message_id, since_s in self._unclaimed.items():
            if since_s > now_s - CLAIM_S or len(self.taken) >= CLAIMED_MAX:
                break
            self.taken.append(message_id)
        for message_id in self.taken:
            self._unclaimed.pop(message_id, None)
        self.withdraw_claims()
        self.hand_out()
        is_due = bool(self._checks) and self._checks[0][0] <= now_s
        return is_due or len(self.taken) >= CLAIMED_MAX

    def withdraw_claims(self) -> None:
        """Withdraw unsent claims of messages that another device has claimed, or each would defer to the other."""
        self.taken = [message_id for message_id in self.taken if self._is_here(message_id)]

    def to_replicate(self, bytes_max: int, now: int) -> list[tuple[SharedMessage, str]]:
        """Return the next messages to replicate to the other devices: at most `bytes_max`, or a single message.

        Each comes with the device that is to hand it out from now on; empty if this device remains responsible.
        """
        batch: list[tuple[SharedMessage, str]] = []
        waiting = self._replication.waiting(
            time.monotonic(), filter(self._is_here, self.messages.by_id)
        )
        while waiting and len(batch) < MOVED_MAX:
            message_id, has_failed = next(iter(waiting.items()))
            if self._is_here(message_id):
                message = self.messages.by_id[message_id]
                bytes_max -= message.size_bytes
                if batch and bytes_max < 0:
                    break
                batch.append((message, self._new_owner(message_id, now, has_failed=has_failed)))
            del waiting[message_id]
        return batch

    def _new_owner(self, message_id: MessageId, now: int, *, has_failed: bool) -> str:
        """Return the device that takes a message over; empty if it stays here.

        That is the next device if the message failed here, or else a device that joined too late to get its share.
        """
        if message_id in self._handed_out:
            return ""
        if has_failed:
            others = self.members.after(self._device)
            return next((device for device in others if device in self._divisions), "")
        new_owner = self.members.choose(message_id, 0, at=now + LEAD)
        among = self._divisions.of(message_id)
        is_late = self.members.came_after(new_owner, message_id[1]) or (
            among and new_owner not in among
        )
        return (
            new_owner
            if is_late and new_owner != self._device and new_owner in self._divisions
            else ""
        )

    def on_given(self, message_id: MessageId, device: str, clock: int) -> None:
        """Reassign a message to a device, possibly this one, as decided by the device that was responsible.

        Unless the new device claims the message, it is assigned again.
        """
        self.on_taken(message_id, device, clock + 1)
        message = self.messages.by_id.get(message_id)
        if message is None or message.responsible != device:
            return
        if device == self._device:
            self.taken.append(message_id)
            self._check_at(message, time.monotonic())
        elif message.claimed == clock + 1:  # otherwise the new device's claim has arrived first
            message.is_offered = True
            self._check_at(message, time.monotonic() + UNCLAIMED_S)

    def _is_here(self, message_id: MessageId) -> bool:
        """Return whether this device hands out a message that other devices may hold, too."""
        message = self.messages.by_id.get(message_id)
        return message is not None and message.responsible == self._device and not message.is_local

    def _check(self, message: SharedMessage, now_s: float) -> None:
        if message.responsible == self._device:
            self._ready.append(message)
            return
        if message.claimed:
            since = self.members.since(message.responsible)
            if 0 < since <= message.claimed + LEAD and not message.is_offered:
                return  # the claim is still valid
            message.claimed, message.attempt, message.is_offered = 0, 0, False
        elif now_s < self.settles_s:
            self._check_at(message, self.settles_s)
            return
        elif self._divisions.waits(message.message_id, now_s):
            self._check_at(message, now_s + TAKE_OVER_S)
            return
        elif message.responsible not in {"", UNASSIGNED}:
            message.attempt += 1
        self._assign(message)

    def _check_refused(self, message: SharedMessage, now_s: float) -> bool:
        """Claim, keep or drop a refused message. Return False if topic-access plugins must answer first."""
        if self.messages.note_if_expired(message):
            self._forget(message.message_id)
            return True
        for session in self.sessions:
            if self.is_absent(session):
                continue
            following = (
                self.messages.by_id[message_id]
                for _, message_id in self._checks
                if message_id in self.messages.by_id
            )
            may_read = _may_read(session, message, following)
            if may_read is None:
                return False
            if may_read:
                self._claim_refused(message, now_s)
                return True
        next_s = self.refused.review(message.message_id, now_s)
        if next_s:
            self._check_at(message, next_s)
        elif next_s is None and self.sessions:  # without members, winding up decides
            if message.was_accepted:
                self.unreadable.append(message)
            self._forget(message.message_id)
            self.refused.on_dropped(message.message_id)
        else:
            message.check_s = 0.0
        return True

    def _claim_refused(self, message: SharedMessage, now_s: float) -> None:
        self.refused.remove(message.message_id)
        message.responsible = self._device
        if message.is_local:
            self._ready.append(message)
        else:
            self.taken.append(message.message_id)
            self._check_at(message, now_s + TAKE_OVER_S)

    # Winding up.

    @property
    def is_processing(self) -> bool:
        """Whether a local member has an unacknowledged message."""
        return bool(self._handed_out)

    @property
    def is_empty(self) -> bool:
        """Whether the subscription has no message left to hold or report."""
        return not self.messages.by_id and not self.done

    @property
    def unfinished(self) -> int:
        """The number of messages that the subscription holds."""
        return len(self.messages.by_id)

    @property
    def has_local_messages(self) -> bool:
        """Whether a message waits that no other device can take over."""
        return any(message.is_local for message in self.messages.by_id.values())

    def only_here(self, since: int, bytes_max: int) -> list[SharedMessage]:
        """Return messages that arrived before `since`, may leave this device, and are with no local member.

        The result has at most `bytes_max`, but at least one message if there is any.
        """
        batch: list[SharedMessage] = []
        for message_id, message in self.messages.by_id.items():
            if message.arrived < since and not (message.is_local or message_id in self._handed_out):
                bytes_max -= message.size_bytes
                if batch and (bytes_max < 0 or len(batch) == MOVED_MAX):
                    break
                batch.append(message)
        return batch

    def drop(self, messages: Iterable[SharedMessage] | None = None) -> None:
        """Drop these messages, or all messages, except those that a local member is processing."""
        for message in list(self.messages.by_id.values()) if messages is None else messages:
            if message.message_id not in self._handed_out:
                self._forget(message.message_id)


def _may_read(
    member: Session | ProgramMember, message: SharedMessage, following: Iterable[SharedMessage]
) -> bool | None:
    """Return whether a connected member may read a message.

    Returns None while topic-access plugins decide about this message, and about the first few `following` ones.
    """
    access = member.access
    if access is None:
        return True
    return access.receive_decision(message.topic_field, (later.topic_field for later in following))
