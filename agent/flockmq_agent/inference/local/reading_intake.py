"""Takes readings to the loop of a device's own model, queued if it needs each one, and counts the lost ones."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import BatchEvent
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.inference.local.input_adapter import Trigger
from flockmq_agent.inference.local.reading_queue import STREAM_QUEUE
from flockmq_agent.inference.loop_counters import DropCause
from flockmq_broker.api.topics import READING_MS

if TYPE_CHECKING:
    from flockmq_agent.core.parts.events import LateReadingsEvent, ReadingsDroppedEvent
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.inference.local.input_adapter import InputAdapter
    from flockmq_agent.inference.local.reading_queue import ReadingQueue
    from flockmq_agent.inference.local.version_checks import VersionChecks
    from flockmq_agent.inference.loop import InferenceLoop
    from flockmq_agent.world.reducer import World

BACKLOG_MIN: Final = 8
"""Queue length at which picture decoding pauses, since the model has enough work waiting. An estimate."""


class ReadingIntake:
    """Where the readings for a device's own model arrive.

    Args:
        world: The device's world.
        inputs: The model's inputs.
        client: The client of the worker that runs the model.
        versions: Knows the running version.
        queue: Holds the readings that wait.
        queue_length: `queue` of `[model]`.
        loop: Runs the model.
    """

    def __init__(
        self,
        world: World,
        inputs: InputAdapter,
        client: FailoverClient,
        versions: VersionChecks,
        queue: ReadingQueue,
        queue_length: int | None,
        loop: InferenceLoop[Trigger],
    ) -> None:
        self._world, self._inputs, self._client, self._versions = world, inputs, client, versions
        self._queue, self._queue_length, self.loop = queue, queue_length, loop
        self.unanswered = 0
        """How often readings have arrived since the last result."""
        self._is_queueing = False
        """Whether the last reading was queued. This can change with the version, since streaming models queue."""
        self._late_ns: int | None = None
        """When late readings last counted as a failure."""

    @property
    def queue_length(self) -> int:
        """How many readings may wait; 0 if the model takes only the newest."""
        needs_each = self._client.streams or self._inputs.has_step or self._inputs.takes_objects
        return self._queue_length or (STREAM_QUEUE if needs_each else 0)

    @property
    def has_backlog(self) -> bool:
        """Whether the queue of readings is so long that decoding more picture files can wait."""
        return self._queue.waiting >= BACKLOG_MIN

    def needs_each(self, topic: str) -> bool:
        """Return whether the model must see the world after each single message on a topic."""
        return bool(self.queue_length) and self._inputs.is_triggered_by(topic)

    def note_readings(self, replaced: int) -> None:
        """Record that readings have arrived. `replaced` is how many of them newer readings have superseded."""
        self.unanswered += 1
        if self._client.in_use is None:
            self.loop.counters.count_dropped(DropCause.NO_VERSION, 1)
        if self.queue_length:
            self._queue.note_reading(time.monotonic_ns())
            if replaced:
                self._queue.count_dropped(replaced)
        elif replaced:
            self.loop.counters.count_superseded(replaced)

    def submit(self, trigger: Trigger) -> None:
        """Have the model run on a reading, at once or after those that wait."""
        if (info := self._versions.in_use) is None:
            return
        if self.queue_length:
            self._enqueue(*self._inputs.save(trigger, info))
            return
        if self._is_queueing:
            self._is_queueing = False
            self.loop.counters.count_superseded(self._queue.clear())
        self.loop.submit_nowait(trigger)

    def refuse(self, reason: str) -> None:
        """Record that a reading is unusable. With a queue, the refusal takes effect after the waiting readings."""
        if self.queue_length:
            self._enqueue(
                Trigger(Observation(time.monotonic_ns(), None), saved=InputRefused(reason)), 0
            )
        else:
            self.loop.refuse_nowait(reason)

    def note_invalid(self, topic: str) -> None:
        """Record that a message on one of the input topics cannot be read."""
        reason = (
            f"a message on {topic} is invalid; publish a JSON object of up to 64 KiB, without NaN"
        )
        self.unanswered += 1
        if self.queue_length:
            self._inputs.note_lost(topic, leaves_pause=True)
            self.refuse(reason)
        else:  # the last valid value still holds
            self.loop.counters.count_dropped(DropCause.INVALID, 1, reason)

    def hear_late(self, late: LateReadingsEvent) -> None:
        """Use the device's own late readings if the model needs each one. Count all others as skipped."""
        needs_each = self.queue_length or self._inputs.has_windows
        for message in late.messages:
            topic = message.topic
            if message.rebuild or not message.payload:
                continue
            if not self._inputs.is_triggered_by(topic):
                self._inputs.note_lost(
                    topic, leaves_pause=True
                )  # for the windows of another version
                continue
            if needs_each and message.origin == self._world.device:
                outcomes = self._world.apply_batch([message], time.monotonic_ns())
                self._inputs.hear(BatchEvent([message], outcomes))
                continue
            # The backlog of an outage arrives at once. It is one failure; readings that stay late are a problem.
            reason, now_ns = "", time.monotonic_ns()
            if self._late_ns is None or now_ns - self._late_ns > READING_MS * 1_000_000:
                reason = f"a reading on {topic} was older than {READING_MS} ms when it arrived"
                self._late_ns = now_ns
            self._note_lost(topic, DropCause.DELAYED, 1, reason)

    def hear_dropped(self, dropped: ReadingsDroppedEvent) -> None:
        """Count the readings that a sensor of this device has dropped, if they would have triggered the model."""
        if not self._inputs.is_triggered_by(dropped.topic):
            self._inputs.note_lost(dropped.topic)  # for the windows of another version
            return
        if dropped.was_rejected:
            self.note_invalid(dropped.topic)
        else:
            reason = f"readings on {dropped.topic} came faster than their sensor passes them on"
            self._note_lost(dropped.topic, DropCause.SENSOR_OVERFLOW, dropped.readings, reason)

    def _note_lost(self, topic: str, cause: DropCause, readings: int, reason: str) -> None:
        """Count lost readings, and prevent a streaming model's state and sliding windows from spanning the gap."""
        self.unanswered += 1
        self.loop.counters.count_dropped(cause, readings, reason)
        self._queue.note_gap()
        self._inputs.note_lost(topic, leaves_pause=cause is DropCause.DELAYED)

    def _enqueue(self, trigger: Trigger, size_bytes: int) -> None:
        self._is_queueing = True
        self._queue.add(trigger, size_bytes, self.queue_length)
        self.loop.wake_nowait()
