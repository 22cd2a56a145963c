"""Sends an agent's reports, and keeps what is not momentary until the device has confirmed it.

Lasting messages are sent in *batches*. An additional message precedes each batch, and lists the number, checksum and
age of its messages. So the device can skip those that it has already applied, and date the late ones
(`flockmq_agent/operations/batches.py`). After a reconnect, or if the device was too busy, a new *round* resends all
unconfirmed messages in their order.

Two frequent kinds of message need no batch. A fresh report of an obstacle is sent at once, and replaces the earlier one
in the queue. An addition whose `id` was sent before is not kept at all.
"""

from __future__ import annotations

import json
import math
import os
import re
import threading
import time
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from zlib import crc32

from rover_control.process import Bell
from rover_control.report import LOCAL, Message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

BATCH_TOPIC: Final = f"{LOCAL}agent/driver/batch"
CONFIRMED_TOPIC: Final = f"{LOCAL}confirmed"
MESSAGES_MAX: Final = 40_000
BYTES_MAX: Final = 12 * 2**20
"""Beyond either limit, the oldest messages are dropped. There is room to empty and refill all tables in one step."""
BATCH_MESSAGES_MAX: Final = 100
"""Their list then fits into the 4,096 bytes of an operation."""
BATCHES_AHEAD_MAX: Final = 4
"""How many batches may wait for the device to read them. So a backlog delays a pose by at most 400 operations."""
ASK_S: Final = 5
"""The interval of empty batches, which ask for a confirmation while messages wait for one."""
RESEND_PAUSE_S: Final = 0.5
"""The pause after the device was too busy for a message."""
FINISH_S: Final = 1.5
"""How long an exiting agent waits for confirmations. It is half of the time after which its exit is forced."""
IDS_MAX: Final = 1024
"""How many additions with an `id` are recognised as repeated. The device remembers as many."""
UNANSWERED_SIGNALS_MAX: Final = 10
"""A device that repeats its stop signal this often, but has never confirmed a batch, is kept from it by an ACL."""
OVERFLOW: Final = (
    "the agent's queue has overflowed, so its oldest operations are lost; check why the device has stalled, or send "
    "fewer operations"
)
FORBIDDEN: Final = (
    "the device confirms no operations, so its crash can lose some; let the agent publish on "
    f"{BATCH_TOPIC}, and subscribe to {CONFIRMED_TOPIC}"
)
_ID: Final = re.compile(rb'"id":\s*+(?!"")')
"""Finds the `id` of an addition. The device counts each addition with an empty one."""


@dataclass(slots=True)
class _Kept:
    message: Message
    made_s: float
    batch: int = 0
    """The batch whose confirmation includes it; 0 if it was never sent."""


@dataclass(slots=True)
class _Batch:
    number: int
    listed: list[tuple[int, int, int]]


class SendQueue:
    """The messages of one agent. Any thread may call any method, and only `finish` waits.

    Args:
        warn: Takes a text for the user. It must not block.
    """

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn, self._id, self._lock = warn, os.urandom(8).hex(), threading.Lock()
        self._send: Callable[[list[Message]], bool] | None = None
        self._step: list[tuple[Message, float]] = []
        """The reports since the last flush. No method is called without a connection, so each adds one at most."""
        self._sent: OrderedDict[int, _Kept] = OrderedDict()
        self._unsent: OrderedDict[int, _Kept] = OrderedDict()
        """By number. These follow all that were sent in this round."""
        self._replaceable: dict[str, int] = {}
        """By topic: the number of the obstacle's report or the retained value that is kept."""
        self._additions: dict[Message, None] = {}
        self._number = self._size_bytes = self._round = self._batch = self._applied = 0
        self._dropped = self._dropped_batch = 0
        """How many messages were ever dropped, and the batch whose confirmation shows that the device knows that."""
        self._stored = self._unanswered_signals = 0
        self._is_confirmed = self._has_answer = False
        self._ask_at_s = self._paused_until_s = -math.inf
        self._has_progressed = Bell()

    def connect(self, send: Callable[[list[Message]], bool], *, confirms: bool) -> None:
        """Begin to use a connection. `confirms` says whether its device knows batches, unlike a training episode's."""
        with self._lock:
            # Only for 0.17.0: its devices confirm nothing, and would count a resent addition twice.
            if self._is_confirmed and not confirms:
                if count := _count_at_risk(self._sent.values()):
                    self._warn(_describe_loss(count))
                self._forget_sent()
            step, self._step, self._send = self._step, [], None
            self._write(step)  # it is old, so it only joins the queue
            self._send, self._is_confirmed = send, confirms and not self._is_forbidden()
            self._begin_round()
            self._write(asks=True)

    def disconnect(self) -> None:
        """Keep all lasting messages for the next connection."""
        with self._lock:
            self._send = None

    def add(self, messages: Iterable[Message]) -> None:
        """Keep messages for the next `flush`."""
        now_s = time.monotonic()
        with self._lock:
            self._step += [(message, now_s) for message in messages]

    def flush(self, *, asks: bool = False) -> None:
        """Send what was added, in one write. With `asks`, ask for a confirmation at once."""
        with self._lock:
            step, self._step = self._step, []
            self._write(step, asks=asks)

    def on_answer(self, payload: bytes) -> None:
        """Take a message on CONFIRMED_TOPIC, which may be meant for another agent."""
        try:
            answer = json.loads(payload)
            applied, stored, resend = (
                int(answer["applied"]),
                int(answer["stored"]),
                answer["resend"],
            )
            queue, round_number = answer["queue"], answer["round"]
        except (ValueError, TypeError, KeyError):
            return
        with self._lock:
            if (queue, round_number) != (self._id, self._round):
                return
            self._is_confirmed = self._has_answer = True
            self._applied, self._stored = max(self._applied, applied), max(self._stored, stored)
            while self._sent and next(iter(self._sent.values())).batch <= stored:
                self._forget(next(iter(self._sent)))
            if resend:
                self._begin_round()
                self._paused_until_s = time.monotonic() + RESEND_PAUSE_S
            elif self._unsent:
                self._write()
        self._has_progressed.ring()

    def on_signal(self) -> None:
        """Note the device's stop signal, which shows that the device does not hang."""
        if self._is_confirmed and not self._has_answer:
            with self._lock:
                self._unanswered_signals += 1
                if self._is_forbidden():
                    self._is_confirmed = False
                    self._forget_sent()
                    self._warn(FORBIDDEN)

    def finish(self) -> str:
        """Wait briefly until all is confirmed. Return a warning if it is not, and otherwise an empty text."""
        until_s = time.monotonic() + FINISH_S
        self.flush()
        while (count := self._count_unconfirmed()) and self._send and time.monotonic() < until_s:
            self.flush(asks=self._applied == self._batch)
            self._has_progressed.wait(FINISH_S / 10)
        return _describe_loss(count + self._untold()) if count or self._untold() else ""

    def _count_unconfirmed(self) -> int:
        with self._lock:
            return _count_at_risk([*self._sent.values(), *self._unsent.values()])

    def _is_forbidden(self) -> bool:
        return not self._has_answer and self._unanswered_signals >= UNANSWERED_SIGNALS_MAX

    def _untold(self) -> int:
        """Return the number of dropped messages, unless the device knows it."""
        return self._dropped if self._stored < self._dropped_batch else 0

    def _begin_round(self) -> None:
        self._round, self._applied = self._round + 1, self._batch
        self._sent.update(self._unsent)
        self._sent, self._unsent = OrderedDict(), self._sent

    def _write(self, step: Iterable[tuple[Message, float]] = (), *, asks: bool = False) -> None:
        now_s, batches, output = time.monotonic(), list[_Batch](), list[Message | _Batch]()
        self._take_unsent(output, batches, now_s)
        for message, made_s in step:
            if message.is_momentary:
                output.append(message)
            elif self._is_repeated(message):
                if not self._unsent:  # or it could overtake the first one
                    output.append(message)
            elif _is_report(message) and self._send:
                # It waits for no backlog. But it also takes its place there, behind any removal of its obstacle.
                output.append(message)
                self._keep(self._unsent or self._sent, _Kept(message, made_s, self._batch + 1))
            else:
                self._keep(self._unsent, _Kept(message, made_s))
                self._take_unsent(output, batches, now_s)
        if self._send is None:
            return
        is_waiting = self._sent or self._unsent or self._untold() or not self._has_answer
        if (
            self._is_confirmed
            and not batches
            and (asks or (is_waiting and now_s >= self._ask_at_s))
        ):
            output.append(self._begin_batch(now_s))
        messages = [
            self._encode(each, now_s) if isinstance(each, _Batch) else each for each in output
        ]
        if messages and self._send(messages) and not self._is_confirmed:
            self._forget_sent()

    def _take_unsent(
        self, output: list[Message | _Batch], batches: list[_Batch], now_s: float
    ) -> None:
        """Append as many of the unsent messages to a write as the device has room for."""
        while self._unsent and self._send and now_s >= self._paused_until_s:
            if self._is_confirmed and (
                not batches or len(batches[-1].listed) == BATCH_MESSAGES_MAX
            ):
                if self._has_answer and self._batch - self._applied >= BATCHES_AHEAD_MAX:
                    return
                batches.append(self._begin_batch(now_s))
                output.append(batches[-1])
            number, kept = self._unsent.popitem(last=False)
            self._sent[number], kept.batch = kept, max(self._batch, 1)
            output.append(message := kept.message)
            if batches:
                checksum = crc32(message.payload, crc32(message.topic.encode()))
                batches[-1].listed.append((number, checksum, int((now_s - kept.made_s) * 1000)))

    def _begin_batch(self, now_s: float) -> _Batch:
        self._batch, self._ask_at_s = self._batch + 1, now_s + ASK_S
        return _Batch(self._batch, [])

    def _encode(self, batch: _Batch, now_s: float) -> Message:
        fields = {
            "queue": self._id, "round": self._round, "number": batch.number, "now_ms": int(now_s * 1000),
            "messages": batch.listed, "dropped": self._untold(),
        }  # fmt: skip
        return Message(BATCH_TOPIC, json.dumps(fields, separators=(",", ":")).encode())

    def _is_repeated(self, message: Message) -> bool:
        """Return whether a message is an addition with an `id` that was sent before."""
        topic = message.topic
        if not (
            topic.startswith(f"{LOCAL}count/")
            and topic.endswith("/add")
            and _ID.search(message.payload)
        ):
            return False
        if message in self._additions:
            return True
        self._additions[message] = None
        if len(self._additions) > IDS_MAX:
            del self._additions[next(iter(self._additions))]
        return False

    def _keep(self, table: OrderedDict[int, _Kept], kept: _Kept) -> None:
        message, self._number = kept.message, self._number + 1
        if _is_report(message) or (message.retain and not message.topic.startswith(LOCAL)):
            if message.topic in self._replaceable:
                self._forget(self._replaceable[message.topic])
            self._replaceable[message.topic] = self._number
        table[self._number] = kept
        self._size_bytes += len(message.topic) + len(message.payload)
        while len(self._sent) + len(self._unsent) > MESSAGES_MAX or self._size_bytes > BYTES_MAX:
            self._forget(next(iter(self._sent or self._unsent)))
            if not self._untold():
                self._warn(OVERFLOW)
            self._dropped, self._dropped_batch = self._dropped + 1, self._batch + 1

    def _forget(self, number: int) -> None:
        message = (self._sent.pop(number, None) or self._unsent.pop(number)).message
        self._size_bytes -= len(message.topic) + len(message.payload)
        if self._replaceable.get(message.topic) == number:
            del self._replaceable[message.topic]

    def _forget_sent(self) -> None:
        for number in list(self._sent):
            self._forget(number)


def _is_report(message: Message) -> bool:
    return message.topic.endswith("/report") and message.topic.startswith(f"{LOCAL}obstacle/")


def _count_at_risk(messages: Iterable[_Kept]) -> int:
    """Count the messages whose loss is worth a warning. A report that was sent is confirmed only every few seconds."""
    return sum(not (kept.batch and _is_report(kept.message)) for kept in messages)


def _describe_loss(count: int) -> str:
    return f"the device has not confirmed {count:,} of the agent's operations, so they may be lost"
