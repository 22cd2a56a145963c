"""Decides whether a broker refuses a message permanently, although its answer may also mean a temporary refusal.

A refusal alone proves nothing: a quota, an outage or a mistake in the access rules can affect all messages for hours. A
message therefore counts as permanently refused only if all of the following holds:

- The broker has refused it in ROUNDS_MIN rounds, and has accepted other messages, the *witnesses*, in each round.
- The witnesses add up to more bytes than the message has, so a byte quota had room for it.
- The refusals have lasted for PATIENCE_MS, or for BLOCKING_PATIENCE_MS if other topics wait behind the message.
- If the broker itself calls the refusal temporary, other topics wait behind the message.
- No refusal of another message has turned out to be temporary meanwhile, which would reveal a quota that all share.

The verdict costs that message, and then covers similar ones on its topic: those that are at least as large, or all if
the message was short. They are given up when the broker refuses the oldest of them twice with a witness in between, or
untried while they hold up other topics. Otherwise a forbidden topic would fill the backlog faster than its messages can
be tried. None is given up untried before the broker has refused a second message, since the first may have had a bad
payload. A verdict ends when the broker accepts a similar message, or is not seen to refuse one. This module does no
I/O.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage


ROUNDS_MIN: Final = 5
"""Rounds of a witness and a refusal that are no coincidence. The value is an estimate."""
PATIENCE_MS: Final = 600_000
BLOCKING_PATIENCE_MS: Final = 60_000
"""Both times are estimates. The shorter one outlasts quotas that are counted by the second or by the minute."""
BYTES_FACTOR: Final = 2
"""The witnesses must have this many times the bytes of the message. The margin allows for a quota that refills."""
WITNESSES_MAX: Final = 10_000
"""This many witnesses suffice whatever their size, since each stays in memory while the refused message waits."""
TOO_LONG_BYTES: Final = 1024
"""If a broker permanently refuses a payload shorter than this, the cause is not a size limit. An estimate."""
TOPICS_MAX: Final = 2_000
"""Maximum topics with a case, and with a verdict: twice as many as can be deferred. The oldest is forgotten first."""


@dataclass(slots=True)
class _Case:
    """The evidence about the oldest message of a topic. Counts of witnesses and bytes are totals since the start."""

    message: OutgoingMessage
    first_witnesses: int
    """The number of witnesses at the first refusal."""
    last_witnesses: int
    """The number of witnesses at the latest refusal."""
    waited: int
    """How many messages waited on the topic at the latest refusal."""
    since_bytes: int
    """The witnesses' bytes before the first round."""
    since_ms: int = 0
    """When the first round ended."""
    rounds: int = 0


class _Verdict(NamedTuple):
    """What a broker has been shown to refuse on one topic."""

    size_bytes: int
    """The smallest payload size that is refused; 0 if the topic itself is refused."""
    at_ms: int
    """When a refusal last confirmed it. The broker's settings may change, so a verdict lapses after PATIENCE_MS."""
    witnesses: int
    """The number of witnesses at that time."""
    is_confirmed: bool
    """Whether the broker has also refused a second message."""

    def covers(self, message: OutgoingMessage, now_ms: int) -> bool:
        """Return whether the verdict applies to a message on its topic."""
        return len(message.payload) >= self.size_bytes and now_ms - self.at_ms < PATIENCE_MS


class RefusalEvidence:
    """Collects what a broker accepts and refuses. All times are on the monotonic clock."""

    def __init__(self) -> None:
        self._witnesses = self._witness_bytes = 0
        self._shed_witnesses = 0
        """The number of witnesses at the last call of `shed`."""
        self._cases: dict[str, _Case] = {}
        self._verdicts: dict[str, _Verdict] = {}

    @property
    def needs_witnesses(self) -> bool:
        """Whether a refused message cannot be judged until the broker accepts more other messages."""
        return any(
            case.last_witnesses == self._witnesses or not self._had_room(case)
            for case in self._cases.values()
        )

    def on_accepted(self, message: OutgoingMessage) -> None:
        """Count a message that the broker has accepted as a witness."""
        if not (self._cases or self._verdicts):
            return
        self._witnesses += 1
        self._witness_bytes += _size_bytes(message)
        topic = message.topic
        if topic in self._verdicts and len(message.payload) >= self._verdicts[topic].size_bytes:
            del self._verdicts[topic]
        if topic in self._cases and self._cases[topic].message is message:
            del self._cases[topic]
            self.on_temporary_refusal()

    def on_temporary_refusal(self) -> None:
        """Discard the rounds of all cases, because the broker has accepted a message that it had refused."""
        for case in self._cases.values():
            case.rounds, case.since_bytes = 0, self._witness_bytes

    def on_refused(
        self, messages: list[OutgoingMessage], now_ms: int, *, is_urgent: bool, may_wait: bool
    ) -> list[OutgoingMessage]:
        """Record a refusal, and return the messages that count as permanently refused.

        Args:
            messages: The refused message, and those that wait behind it on its topic.
            now_ms: The time.
            is_urgent: Whether the refusal holds up other topics, and may therefore be judged sooner.
            may_wait: Whether the refusal is said to be temporary and holds up no other topic, so that it is not judged.
        """
        message = messages[0]
        verdict = self._verdicts.get(message.topic)
        if verdict and verdict.covers(message, now_ms) and self._witnesses > verdict.witnesses:
            self._note_verdict(message, now_ms)
        case = self._cases.pop(message.topic, None)
        if case is None or case.message is not message:
            case = _Case(message, self._witnesses, self._witnesses, 0, self._witness_bytes)
        if self._witnesses > case.last_witnesses:
            if not case.rounds:
                case.since_ms = now_ms
            case.rounds += 1
            given_up = (
                []
                if may_wait
                else self._messages_to_give_up(case, messages, now_ms, is_urgent=is_urgent)
            )
            if given_up:
                self._note_verdict(message, now_ms)
                return given_up
        case.last_witnesses, case.waited = self._witnesses, len(messages)
        store_newest(self._cases, message.topic, case, TOPICS_MAX)
        return []

    def shed(self, messages: Iterable[OutgoingMessage], now_ms: int) -> list[OutgoingMessage]:
        """Return the messages that confirmed verdicts cover, if there has been a witness since the last call."""
        if self._witnesses == self._shed_witnesses:
            return []
        self._shed_witnesses = self._witnesses
        verdicts = {
            topic: verdict for topic, verdict in self._verdicts.items() if verdict.is_confirmed
        }
        return [m for m in messages if m.topic in verdicts and verdicts[m.topic].covers(m, now_ms)]

    def _messages_to_give_up(
        self, case: _Case, messages: list[OutgoingMessage], now_ms: int, *, is_urgent: bool
    ) -> list[OutgoingMessage]:
        """Return the messages that the evidence covers at the end of a round."""
        verdict = self._verdicts.get(case.message.topic)
        if verdict is not None and verdict.covers(case.message, now_ms):
            return [
                message for message in messages[: case.waited] if verdict.covers(message, now_ms)
            ]
        patience_ms = BLOCKING_PATIENCE_MS if is_urgent else PATIENCE_MS
        has_lasted = case.rounds >= ROUNDS_MIN and now_ms - case.since_ms >= patience_ms
        return [case.message] if has_lasted and self._had_room(case) else []

    def _note_verdict(self, message: OutgoingMessage, now_ms: int) -> None:
        size_bytes = len(message.payload) if len(message.payload) >= TOO_LONG_BYTES else 0
        is_confirmed = False
        if (before := self._verdicts.get(message.topic)) and before.covers(message, now_ms):
            size_bytes, is_confirmed = before.size_bytes, True
        verdict = _Verdict(size_bytes, now_ms, self._witnesses, is_confirmed)
        store_newest(self._verdicts, message.topic, verdict, TOPICS_MAX)

    def _had_room(self, case: _Case) -> bool:
        """Return whether the witnesses rule out a byte quota."""
        return (
            self._witness_bytes - case.since_bytes >= BYTES_FACTOR * _size_bytes(case.message)
            or self._witnesses - case.first_witnesses >= WITNESSES_MAX
        )


def _size_bytes(message: OutgoingMessage) -> int:
    return len(message.topic) + len(message.payload) + len(message.properties)
