"""Chooses the *samples* among this device's latest values: the messages that go to every device, interested or not.

Samples keep each device's world state complete, and show it when to subscribe to a topic. The last message before a
pause is repeated as a sample, with its stamp and its age. Devices that have it already drop it, in every release.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Message

PAUSE_MS: Final = 750
"""The silence after which a topic counts as paused, and its last message goes to all devices. Half the message's
lifetime applies if that is shorter. A topic that is published more slowly is not downsampled, so the value leaves room
for a pose twice a second."""
LEASE_PAUSE_MS: Final = 500
"""The same for messages with MQTT properties, in which commands carry their leases. A new subscriber's fallback may
wait this long (`node/leases.py`), in every release."""
EARLY_MS: Final = 200
"""A message goes to all devices if the next sample is due within this time, which saves resending it later. Track
reports come at least this often."""
ALONG_MS: Final = 800
"""A sample that is due within this time joins a frame that goes to all devices anyway. That is most of the time
between two heartbeats."""
TOPICS_MAX: Final = 64
"""The most topics that a device downsamples: as many as another can subscribe to. Further ones go to all in full."""


class Skipped(NamedTuple):
    """The newest message of a topic, which only interested devices have got."""

    lane: int
    message: Message
    published_ns: int
    due_ns: int
    """When to repeat the message for all devices."""


class _Topic:
    def __init__(self) -> None:
        self.interval_ms = 0
        self.published_ns = self.sampled_ns = -PAUSE_MS * MS


class Sampler:
    """Downsamples this device's latest-value topics for the devices that do not read them."""

    def __init__(self) -> None:
        self._topics: dict[str, _Topic] = {}
        self.skipped: dict[str, Skipped] = {}

    def set_interval(self, topic: str, interval_ms: int) -> None:
        """Set the longest time between two samples of a topic. With 0, every message is a sample."""
        if interval_ms > 0 and topic not in self._topics and len(self._topics) < TOPICS_MAX:
            self._topics[topic] = _Topic()
        if (sampled := self._topics.get(topic)) is not None:
            if interval_ms < sampled.interval_ms:
                self.hurry(topic)
            sampled.interval_ms = interval_ms

    def hurry(self, topic: str) -> None:
        """Schedule a topic's newest message to be sent to all devices, unless it already was."""
        if (skipped := self.skipped.get(topic)) is not None:
            self.skipped[topic] = skipped._replace(due_ns=0)

    def hurry_all(self) -> None:
        """Schedule the newest message of every topic to be sent to all devices."""
        for topic in list(self.skipped):
            self.hurry(topic)

    def hurry_along(self, lane: int, now_ns: int) -> None:
        """Schedule a lane's samples that are due soon, but none before half of its interval has passed."""
        for name in [name for name, each in self.skipped.items() if each.lane == lane]:
            topic = self._topics[name]
            least_ms = max(topic.interval_ms - ALONG_MS, topic.interval_ms // 2)
            if now_ns - topic.sampled_ns >= least_ms * MS:
                self.hurry(name)

    def may_skip(self, lane: int, message: Message, now_ns: int) -> bool:
        """Record a new latest value, and return whether devices that do not read its topic may skip it."""
        topic = self._topics.get(message.topic)
        if topic is None:
            return False
        pause_ms = LEASE_PAUSE_MS if message.properties else PAUSE_MS
        pause_ns = min(pause_ms, message.lifetime_ms // 2) * MS
        due_ns = topic.sampled_ns + topic.interval_ms * MS
        before = self.skipped.pop(message.topic, None)
        is_sample = (
            now_ns - topic.published_ns >= pause_ns
            or now_ns + EARLY_MS * MS >= due_ns
            or (before is not None and before.due_ns <= now_ns)
        )
        topic.published_ns = now_ns
        if is_sample:
            topic.sampled_ns = now_ns
        else:
            self.skipped[message.topic] = Skipped(
                lane, message, now_ns, min(now_ns + pause_ns, due_ns)
            )
        return not is_sample

    def next_ns(self) -> int | None:
        """Return when the next skipped message is due to be sent to all devices; None if there is none."""
        return min([sample.due_ns for sample in self.skipped.values()]) if self.skipped else None

    def take_due(self, now_ns: int) -> list[Skipped]:
        """Remove and return the skipped messages that are now due to be sent to all devices."""
        due = [sample for sample in self.skipped.values() if sample.due_ns <= now_ns]
        for sample in due:
            del self.skipped[sample.message.topic]
            self._topics[sample.message.topic].sampled_ns = sample.published_ns
        return due
