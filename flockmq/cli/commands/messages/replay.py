"""`flockmq messages replay`: publishes the messages of a recording again, with the same timing.

Messages that the device refuses are counted and skipped. Without a prefix, this includes all messages on topics that
only devices may write. The recorded device's messages on `local/flockmq/` are skipped too, or the target would appear
to be that device, and take old scans for new ones. Results, commands, poses and floor reports (`live_data.py`) are
published only below a prefix, or with `--live`. In a fleet with robots (`live_robots.py`), that holds for all messages.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.messages.gaps import MARK_TOPICS
from flockmq.cli.commands.messages.live_data import LiveData
from flockmq.cli.commands.messages.live_robots import may_have_robots
from flockmq.cli.commands.messages.recording import open_recording
from flockmq.cli.commands.pub.pub import check_payload, check_topic
from flockmq.cli.connection.connect import connect
from flockmq.cli.output.message_line import encoded
from flockmq.cli.output.progress import progress
from flockmq.cli.output.text import count_of, print_line, printable
from flockmq_agent.contract.errors import ConfigError, RecordingError
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_broker.api.mqtt import FAILURE, reason_text
from flockmq_broker.api.runtime import cancel_and_wait

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.device_client import DeviceClient
    from flockmq.cli.output.message_line import MessageLine

UNACKNOWLEDGED_MAX: Final = 20
"""Maximum messages in flight; the same window as paho's."""
_REMEDY: Final = "add --prefix lab to publish them on other topics, or --live for a test device that moves nothing"


class Replay:
    """Publishes messages in their order, and counts those that are refused or skipped."""

    def __init__(self, client: DeviceClient, live_data: LiveData | None) -> None:
        self._live_data = live_data
        self._skipped: Counter[str] = Counter()
        self._first_skipped: dict[str, str] = {}
        """The first topic of each kind of live data."""
        self._client = client
        self._sending: deque[tuple[str, asyncio.Task[str]]] = deque()
        self.published = 0
        self.refused = 0
        self.first_refused = ""
        """The topic of the first refused message, and the reason."""

    async def publish(self, topic: str, message: MessageLine) -> None:
        """Publish a message; wait only if the window of unacknowledged messages is full."""
        if self._live_data and (kind := self._live_data.kind_of(message)):
            self._skipped[kind] += 1
            self._first_skipped.setdefault(kind, printable(topic))
            return
        if len(self._sending) == UNACKNOWLEDGED_MAX:
            await self._finish_oldest()
        self._sending.append((topic, asyncio.create_task(self._send(topic, message))))

    async def finish(self) -> None:
        """Wait for all acknowledgements."""
        while self._sending:
            await self._finish_oldest()

    async def abandon(self) -> None:
        """Cancel the publishes that are not yet acknowledged."""
        await cancel_and_wait(*(task for _, task in self._sending))

    def summary(self) -> Iterator[str]:
        """Yield the lines that say what has become of the messages."""
        yield f"published {count_of(self.published, 'message')}"
        for kind, count in self._skipped.items():
            yield f"skipped {count_of(count, kind)}, first {self._first_skipped[kind]}"
        if self._skipped:
            yield f"robots would act on the skipped messages; {_REMEDY}"
        if self.refused:
            yield f"{count_of(self.refused, 'message')} refused, first {self.first_refused}"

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
            return "this topic is only for programs on the recorded device"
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


async def replay(
    target: Target, path: Path, speed: float, prefix: str | None, *, is_live: bool = False
) -> bool:
    """Publish the messages of a recording, and print their number. Return whether the broker accepted all.

    Raises:
        ConfigError: The prefix is not a topic, or robots could act on the messages.
        NoDevice: No broker answers, or the connection breaks.
        RecordingError: The file cannot be read.
    """
    if prefix is not None:
        check_topic(prefix)
    live_data = _read_ahead(path) if prefix is None and not is_live else None
    loop = asyncio.get_running_loop()
    change = PendingChange("a part of the recording", "check with its receivers")
    with change, open_recording(path) as recording:
        async with connect(target) as client:
            if live_data is not None and await may_have_robots(client):
                raise ConfigError(
                    f"this fleet may have robots, which could act on the recorded messages; {_REMEDY}"
                )
            replayed = Replay(client, live_data)
            try:
                with progress(
                    lambda: (count_of(replayed.published, "message"), recording.fraction_read)
                ):
                    start_s = loop.time()
                    for due_s, message in due_times(recording.parts(), speed):
                        await asyncio.sleep(max(0, start_s + due_s - loop.time()))
                        topic = message.topic if prefix is None else f"{prefix}/{message.topic}"
                        change.is_sent = True
                        await replayed.publish(topic, message)
                    await replayed.finish()
            finally:
                await replayed.abandon()
                for line in replayed.summary():
                    print_line(line)
        for warning in recording.warnings():
            print_line(warning)
    return not replayed.refused


def _read_ahead(path: Path) -> LiveData:
    """Learn the topics of a recording's commands. A pipe cannot be read ahead. The replay reports any damage."""
    live_data = LiveData()
    if path.is_file():
        with suppress(RecordingError), open_recording(path) as recording:
            for message in recording:
                live_data.learn(message)
    return live_data


def due_times(
    parts: Iterable[Iterable[MessageLine]], speed: float
) -> Iterator[tuple[float, MessageLine]]:
    """Yield each message with its due time, in seconds after the first. Joined recordings follow without a pause."""
    due_ms = 0
    for messages in parts:
        first_ms = None
        for message in messages:
            if message.topic in MARK_TOPICS:
                continue
            if first_ms is None:
                first_ms = message.at_ms - due_ms
            due_ms = message.at_ms - first_ms
            yield due_ms / 1000 / speed, message
