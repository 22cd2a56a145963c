"""Holds the messages that a broker has refused for the time being, and decides when they are tried again.

A refusal pauses only its topic, so that the topic's messages stay in order and other topics go on. The pause doubles
with each refusal in a row. A message is tried for as long as it takes, unless `evidence.py` shows that the broker
refuses it permanently. The backlog waits in the delivery log meanwhile, whose limits apply.

The deferred messages are in memory, so beyond a limit the bridge takes no more from its backlog. It then still takes
what is needed to reach witnesses, since without them a permanent refusal would stop it for good. This module does no
I/O.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from flockmq_broker.optional.bridge.outbound.evidence import RefusalEvidence

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage

PAUSE_MS_MIN: Final = 250
PAUSE_MS_MAX: Final = 60_000
"""The pause after the first refusal on a topic, and the longest pause. Both are estimates."""
SHORT_PAUSE_MS_MAX: Final = 5_000
"""The longest pause if the broker says that it is overloaded, or if other topics wait. It is also the time for which
the other topics have the connection to themselves after a retry has ended it. The value is an estimate."""
RETRY_EVERY_MS: Final = 100
"""While the broker accepts none of the paused topics, at most one of them is tried in this time."""
MESSAGES_MAX: Final = 500
BYTES_MAX: Final = 2 * 1024 * 1024
"""With this much deferred, the bridge takes no more from its backlog, except to reach witnesses. Both are estimates."""
SEARCH_FACTOR: Final = 20
"""How many times these limits may be deferred to reach witnesses: 10,000 messages or 40 MiB."""
TOPICS_MAX: Final = 1_000
"""With this many refused topics, the bridge takes nothing more from its backlog. The value is an estimate."""


class Refusal(Enum):
    """How a broker has refused a message that it may accept later."""

    OVERLOADED = auto()
    """The broker says that it is busy, or that a quota is exceeded."""
    SILENCE = auto()
    """The broker has discarded the message without an answer, which it may do under load or for a forbidden topic."""
    AMBIGUOUS = auto()
    """The broker's reason code may concern this message, or all messages."""
    HANG_UP = auto()
    """The broker has closed the connection while only this message was in flight."""


@dataclass(slots=True)
class RefusedTopic:
    """A topic on which the broker has accepted nothing since it refused a message."""

    refusal: Refusal
    size_bytes: int = 0
    """The size of the payload that was refused last."""
    reason: str = ""
    """Describes the last refusal."""
    messages: list[OutgoingMessage] = field(default_factory=list)
    """The messages that wait for the pause to end."""
    is_paused: bool = False
    """False while the topic's messages are being tried."""
    retry_ms: int = 0
    pause_ms: int = PAUSE_MS_MIN


class Deferrals:
    """The deferred messages of one bridge, by topic."""

    def __init__(self) -> None:
        self.count = 0
        """The number of messages that wait for a pause to end."""
        self.topics: dict[str, RefusedTopic] = {}
        self.evidence = RefusalEvidence()
        self._bytes = 0
        self._next_retry_ms = 0
        """No topic is tried again before this time."""

    def __iter__(self) -> Iterator[OutgoingMessage]:
        return (message for refused in self.topics.values() for message in refused.messages)

    @property
    def is_full(self) -> bool:
        """Whether so much is deferred that further messages should be queued only to reach witnesses."""
        return self._exceeds(1)

    @property
    def may_search(self) -> bool:
        """Whether further messages may be queued to reach witnesses."""
        return self.evidence.needs_witnesses and not self._exceeds(SEARCH_FACTOR)

    def has_hung_up(self, topic: str) -> bool:
        """Return whether the broker's last answer on a topic was to close the connection."""
        return topic in self.topics and self.topics[topic].refusal is Refusal.HANG_UP

    def hold(self, message: OutgoingMessage) -> bool:
        """Take a new message if its topic is paused. Return whether it was taken."""
        refused = self.topics.get(message.topic)
        if refused is None or not refused.is_paused:
            return False
        refused.messages.append(message)
        self.count += 1
        self._bytes += len(message.payload)
        return True

    def on_done(self, topic: str) -> None:
        """Note that the broker has accepted the oldest message of a topic."""
        refused = self.topics.get(topic)
        if refused is not None and not refused.messages:
            del self.topics[topic]
            self._next_retry_ms = 0

    def defer(
        self,
        messages: list[OutgoingMessage],
        refusal: Refusal,
        reason: str,
        now_ms: int,
        *,
        is_blocking: bool,
    ) -> list[OutgoingMessage]:
        """Pause a topic, and return the messages that are given up.

        Args:
            messages: The refused message, and the queued messages that follow it on its topic.
            refusal: How the broker has refused it.
            reason: Describes the refusal.
            now_ms: Monotonic time.
            is_blocking: Whether a backlog can let no more messages pass the refused one.
        """
        topic, size_bytes = messages[0].topic, len(messages[0].payload)
        if topic not in self.topics:
            self._forget_idle()
        refused = self.topics.setdefault(topic, RefusedTopic(refusal))
        self._replace(refused, messages + refused.messages)
        if refused.is_paused:  # an earlier message that was still in flight
            return []
        refused.refusal, refused.size_bytes, refused.reason = refusal, size_bytes, reason
        is_blocking = is_blocking or self.is_full
        suggests_load = refusal in {Refusal.OVERLOADED, Refusal.SILENCE}
        self._pause(refused, now_ms, is_short=is_blocking or suggests_load)
        given_up = self.evidence.on_refused(
            refused.messages,
            now_ms,
            is_urgent=is_blocking and not suggests_load,
            may_wait=refusal is Refusal.OVERLOADED and not is_blocking,
        )
        self._remove(given_up)
        if is_blocking:
            given_up += self._remove(self.evidence.shed(self, now_ms))
        return given_up

    def take_due(self, now_ms: int) -> list[OutgoingMessage]:
        """Remove and return the messages of the topic whose pause ended first; empty if no retry is due."""
        if now_ms < self._next_retry_ms:
            return []
        waiting = (topic for topic in self.topics.values() if topic.messages)
        refused = min(waiting, key=lambda topic: topic.retry_ms, default=None)
        if refused is None or now_ms < refused.retry_ms:
            return []
        due, refused.is_paused = refused.messages, False
        self._replace(refused, [])
        self._next_retry_ms = now_ms + RETRY_EVERY_MS
        return due

    def _remove(self, messages: list[OutgoingMessage]) -> list[OutgoingMessage]:
        """Remove and return waiting messages. They are compared by identity, since equal ones may wait, too."""
        identities = set(map(id, messages))
        for topic in dict.fromkeys(message.topic for message in messages):
            refused = self.topics[topic]
            self._replace(refused, [m for m in refused.messages if id(m) not in identities])
        return messages

    def _pause(self, refused: RefusedTopic, now_ms: int, *, is_short: bool) -> None:
        pause_ms = min(refused.pause_ms, SHORT_PAUSE_MS_MAX if is_short else PAUSE_MS_MAX)
        refused.is_paused, refused.retry_ms = True, now_ms + pause_ms
        refused.pause_ms = 2 * pause_ms
        if refused.refusal is Refusal.HANG_UP:
            self._next_retry_ms = now_ms + min(pause_ms, SHORT_PAUSE_MS_MAX)

    def _exceeds(self, factor: int) -> bool:
        """Return whether the deferred messages reach the limits multiplied by `factor`."""
        return (
            self.count >= factor * MESSAGES_MAX
            or self._bytes >= factor * BYTES_MAX
            or (self.count >= TOPICS_MAX and self._waiting_topics() >= TOPICS_MAX)
        )

    def _waiting_topics(self) -> int:
        return sum(bool(refused.messages) for refused in self.topics.values())

    def _forget_idle(self) -> None:
        """Keep the table small: a topic stays in it if its messages were given up, or have expired."""
        if len(self.topics) >= 2 * TOPICS_MAX:
            self.topics = {
                topic: refused for topic, refused in self.topics.items() if refused.messages
            }

    def _replace(self, refused: RefusedTopic, messages: list[OutgoingMessage]) -> None:
        self.count += len(messages) - len(refused.messages)
        self._bytes += _size_bytes(messages) - _size_bytes(refused.messages)
        refused.messages = messages


def _size_bytes(messages: list[OutgoingMessage]) -> int:
    return sum(len(message.payload) for message in messages)
