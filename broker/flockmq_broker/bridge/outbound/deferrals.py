"""Holds the messages that a broker has refused for the time being, and decides when they are tried again.

A refusal pauses only its topic, so that the topic's messages stay in order and other topics go on. The pause doubles
with each refusal in a row. A broker that is over its quota is tried for as long as it takes: the backlog waits in the
delivery log, whose limits apply.

Two rules keep a refusal that never ends from blocking the bridge. A topic is given up if the broker keeps refusing it
while it accepts others. A single message is given up if the broker keeps refusing it without naming a cause. This
module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.bridge.outbound.messages import OutgoingMessage

__all__ = ["Deferrals", "Refusal"]

PAUSE_MS_MIN: Final = 250
PAUSE_MS_MAX: Final = 10_000
"""The pause after the first refusal on a topic, and the longest pause. Both are estimates."""
UNEXPLAINED_MAX: Final = 12
"""Refusals without a cause until a message is given up: about a minute, in which a broker can restart a part."""
PASSED_OVER_MAX: Final = 60
"""Refusals of a topic, while the broker accepts others, until the topic is given up: about ten minutes."""
TOPICS_MAX: Final = 20
MESSAGES_MAX: Final = 500
BYTES_MAX: Final = 8 * 1024 * 1024
"""With this much deferred, the bridge takes no more from its backlog, which limits retries and memory. Estimates."""


class Refusal(Enum):
    """Why a broker has not accepted a message that it may accept later."""

    OVERLOADED = auto()
    """The broker is busy or over a quota, or has discarded the message without an answer."""
    UNEXPLAINED = auto()
    """The broker names no cause, so the message itself may be at fault."""


@dataclass(slots=True)
class _RefusedTopic:
    """A topic on which the broker has accepted nothing since it refused a message."""

    messages: list[OutgoingMessage] = field(default_factory=list)
    """The messages that wait for the pause to end; empty while they are being tried."""
    retry_ms: int = 0
    pause_ms: int = PAUSE_MS_MIN
    unexplained: int = 0
    passed_over: int = 0


class Deferrals:
    """The deferred messages of one bridge, by topic."""

    def __init__(self) -> None:
        self.count = 0
        """The number of messages that wait for a pause to end."""
        self._bytes = 0
        self._topics: dict[str, _RefusedTopic] = {}
        self._accepts_others = False
        """Whether the broker refuses only particular topics, as far as its latest answers show."""

    def __iter__(self) -> Iterator[OutgoingMessage]:
        return (message for each in self._topics.values() for message in each.messages)

    @property
    def is_full(self) -> bool:
        """Whether so much is deferred that no further message should be queued."""
        return self.count > 0 and (
            self.count >= MESSAGES_MAX
            or self._bytes >= BYTES_MAX
            or sum(bool(each.messages) for each in self._topics.values()) >= TOPICS_MAX
        )

    def is_refused(self, topic: str) -> bool:
        """Return whether the broker's last answer on a topic was a refusal."""
        return topic in self._topics

    def hold(self, message: OutgoingMessage) -> bool:
        """Take a new message if its topic is paused. Return whether it was taken."""
        refused = self._topics.get(message.topic)
        if refused is None or not refused.messages:
            return False
        self._replace(refused, [*refused.messages, message])
        return True

    def on_accepted(self, topic: str) -> None:
        """Note that the broker has accepted a message."""
        refused = self._topics.get(topic)
        self._accepts_others = refused is None
        if refused is not None and not refused.messages:
            del self._topics[topic]

    def defer(
        self, messages: list[OutgoingMessage], refusal: Refusal, now_ms: int
    ) -> list[OutgoingMessage]:
        """Pause a topic. `messages` are the refused message and those that follow it. Return those to give up."""
        topic = messages[0].topic
        if topic not in self._topics:
            self._forget_idle()
            self._accepts_others = False
        refused = self._topics.setdefault(topic, _RefusedTopic())
        if not refused.messages:
            self._count_refusal(refused, refusal, now_ms)
        messages, given_up = messages + refused.messages, 0
        if refused.passed_over >= PASSED_OVER_MAX:
            given_up, refused.passed_over = len(messages), 0
        elif refused.unexplained >= UNEXPLAINED_MAX:
            given_up, refused.unexplained = 1, 0
        self._replace(refused, messages[given_up:])
        return messages[:given_up]

    def take_due(self, now_ms: int) -> list[OutgoingMessage]:
        """Remove and return the messages whose pause has ended."""
        due: list[OutgoingMessage] = []
        for refused in self._topics.values():
            if refused.messages and refused.retry_ms <= now_ms:
                due += refused.messages
                self._replace(refused, [])
        return due

    def _count_refusal(self, refused: _RefusedTopic, refusal: Refusal, now_ms: int) -> None:
        refused.passed_over += self._accepts_others
        refused.unexplained += refusal is Refusal.UNEXPLAINED
        refused.retry_ms = now_ms + refused.pause_ms
        refused.pause_ms = min(2 * refused.pause_ms, PAUSE_MS_MAX)

    def _forget_idle(self) -> None:
        """Keep the table small: a topic stays in it if its messages were given up, or have expired."""
        if len(self._topics) >= MESSAGES_MAX:
            self._topics = {topic: each for topic, each in self._topics.items() if each.messages}

    def _replace(self, refused: _RefusedTopic, messages: list[OutgoingMessage]) -> None:
        self.count += len(messages) - len(refused.messages)
        self._bytes += _size_bytes(messages) - _size_bytes(refused.messages)
        refused.messages = messages


def _size_bytes(messages: list[OutgoingMessage]) -> int:
    return sum(len(message.payload) for message in messages)
