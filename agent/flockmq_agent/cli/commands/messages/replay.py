"""`flockmq messages replay`: publishes the messages of a recording again, with the same timing.

Messages that the device refuses are counted and skipped. Without a prefix, this includes all messages on topics that
only devices may write. The recorded device's messages on `local/flockmq/` are skipped too, or the target would appear
to be that device.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.cli.commands.messages.message_line import encoded
from flockmq_agent.cli.commands.messages.pub import check_payload, check_topic
from flockmq_agent.cli.commands.messages.recording import open_recording
from flockmq_agent.cli.connection.connect import connect
from flockmq_agent.cli.output.progress import progress
from flockmq_agent.cli.output.text import count_of, print_line, printable
from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.mqtt import FAILURE, reason_text

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from flockmq_agent.cli.commands.messages.message_line import MessageLine
    from flockmq_agent.cli.connection.connect import Target
    from flockmq_agent.cli.connection.device_client import DeviceClient

__all__ = ["due_times", "replay"]

UNACKNOWLEDGED_MAX: Final = 20
"""Maximum messages in flight; the same window as paho's."""


class Replay:
    """Publishes messages in their order, and counts those that are refused."""

    def __init__(self, client: DeviceClient) -> None:
        self._client = client
        self._sending: deque[tuple[str, asyncio.Task[str]]] = deque()
        self.published = 0
        self.refused = 0
        self.first_refused = ""
        """The topic of the first refused message, and the reason."""

    async def publish(self, topic: str, message: MessageLine) -> None:
        """Publish a message; wait only if the window of unacknowledged messages is full."""
        if len(self._sending) == UNACKNOWLEDGED_MAX:
            await self._finish_oldest()
        self._sending.append((topic, asyncio.create_task(self._send(topic, message))))

    async def finish(self) -> None:
        """Wait for all acknowledgements."""
        while self._sending:
            await self._finish_oldest()

    async def abandon(self) -> None:
        """Cancel the publishes that are not yet acknowledged."""
        tasks = [task for _, task in self._sending]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _finish_oldest(self) -> None:
        topic, task = self._sending[0]
        reason = await task
        self._sending.popleft()
        if not reason:
            self.published += 1
            return
        self.refused += 1
        self.first_refused = self.first_refused or f"{printable(topic)}: {reason}"

    async def _send(self, topic: str, message: MessageLine) -> str:
        """Publish a message. Return the reason if it is refused, otherwise an empty string."""
        if topic.startswith("local/flockmq/"):
            return "only for programs of the device that was recorded"
        payload = message.content()
        try:
            check_topic(topic, deletes=message.retained and not payload)
            check_payload(payload, "it")
        except ConfigError as error:
            return str(error)
        # Refusals are reported only at QoS 1 and 2. On `flock/` topics the device sets the QoS anyway.
        qos = message.qos or int(topic.startswith("flock/"))
        code = await self._client.send(
            topic,
            payload,
            qos,
            retained=message.retained,
            properties=encoded(message.properties),
        )
        return reason_text(code) if code >= FAILURE else ""


async def replay(target: Target, path: Path, speed: float, prefix: str | None) -> bool:
    """Publish the messages of a recording, and print their number. Return whether the broker accepted all.

    Raises:
        ConfigError: The prefix is not a topic.
        NoDevice: No broker answers, or the connection breaks.
        RecordingError: The file cannot be read.
    """
    if prefix is not None:
        check_topic(prefix)
    loop = asyncio.get_running_loop()
    with open_recording(path) as recording:
        async with connect(target) as client:
            replayed = Replay(client)
            try:
                with progress(lambda: (count_of(replayed.published, "message"), recording.share)):
                    start_s = loop.time()
                    for due_s, message in due_times(recording, speed):
                        await asyncio.sleep(max(0, start_s + due_s - loop.time()))
                        topic = message.topic if prefix is None else f"{prefix}/{message.topic}"
                        await replayed.publish(topic, message)
                    await replayed.finish()
            finally:
                await replayed.abandon()
                print_line(f"published {count_of(replayed.published, 'message')}")
                if replayed.refused:
                    print_line(
                        f"{count_of(replayed.refused, 'message')} refused, first {replayed.first_refused}"
                    )
        if recording.cut_off:
            print_line(f"the end of {path} is missing; the recording was interrupted there")
    return not replayed.refused


def due_times(messages: Iterable[MessageLine], speed: float) -> Iterator[tuple[float, MessageLine]]:
    """Yield each message with its due time, in seconds after the first message."""
    first_ms = None
    for message in messages:
        if first_ms is None:
            first_ms = message.at_ms
        yield (message.at_ms - first_ms) / 1000 / speed, message
