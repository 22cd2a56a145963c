"""Measures message and byte rates per topic, over a sliding window."""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

INTERVALS: Final = 10
"""Length of the averaging window in seconds. In a shorter window, topics with one message a second would keep changing
order."""
TOPICS_MAX: Final = 10_000
"""Maximum topics counted in one interval: 10 MB at most, at 100 characters each."""
ROWS_MAX: Final = 100
"""Maximum number of topics shown."""


class TopicRow(msgspec.Struct, frozen=True):
    """The message and byte rates of a topic."""

    topic: str
    messages_per_s: float
    bytes_per_s: int


class TopicRates:
    """Counts messages by topic.

    Args:
        now_s: Monotonic time.
    """

    def __init__(self, now_s: float) -> None:
        self._intervals: deque[tuple[float, dict[str, list[int]]]] = deque(maxlen=INTERVALS)
        """Each interval's start time, and its message and byte counts by topic."""
        self._intervals.append((now_s, {}))

    def count(self, topic: str, payload_bytes: int) -> None:
        """Count a message."""
        topics = self._intervals[-1][1]
        counted = topics.get(topic)
        if counted is not None:
            counted[0] += 1
            counted[1] += payload_bytes
        elif len(topics) < TOPICS_MAX:
            topics[topic] = [1, payload_bytes]

    def busiest(self, now_s: float) -> tuple[TopicRow, ...]:
        """Return the busiest topics, and begin the next interval."""
        elapsed_s = max(
            now_s - self._intervals[0][0], 1.0
        )  # a shorter window would inflate single messages
        total: dict[str, list[int]] = {}
        for _, topics in self._intervals:
            for topic, (messages, size_bytes) in topics.items():
                sums = total.setdefault(topic, [0, 0])
                sums[0] += messages
                sums[1] += size_bytes
        self._intervals.append((now_s, {}))
        busiest = sorted(total, key=lambda topic: (-total[topic][0], topic))[:ROWS_MAX]
        return tuple(
            TopicRow(
                topic, round(total[topic][0] / elapsed_s, 1), round(total[topic][1] / elapsed_s)
            )
            for topic in busiest
        )
