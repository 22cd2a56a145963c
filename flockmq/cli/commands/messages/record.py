"""`flockmq messages record`: saves messages with their timing, and says what is missing.

Messages are written as soon as their order is known (`timeline.py`), so a killed program loses about the last second,
plus the camera's delay. Times follow the recorder's monotonic clock.

After a broken connection the recorder connects again, and marks the gap. When it is told to stop, it first fetches what
still waits at the device. A second Ctrl-C ends that.
"""

from __future__ import annotations

import asyncio
import signal
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.messages.recording_writer import RecordingWriter
from flockmq.cli.commands.messages.requested_pictures import RequestedPictures
from flockmq.cli.commands.messages.timeline import Timeline, gap_line
from flockmq.cli.connection.connect import listen
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError, RecordingError
from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_agent.contract.recording import CAMERA_TOPIC, NEWEST_TOPIC
from flockmq_broker.api.runtime import cancel_and_wait
from flockmq_broker.api.topics import CLOCK_TOPIC

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.listening_client import ListeningClient
    from flockmq_agent.contract.recording import PictureRequest

CHECK_S: Final = 0.05
"""The interval at which the recorder checks its limits."""
BEHIND_S: Final = 2.0
"""The backlog at which the user is warned. Wi-Fi often stalls for a second, and loses nothing."""
ANSWER_S: Final = 5.0
"""The time after which a device that has not sent its clock or its camera's state is taken to have none."""
SILENCE_S: Final = 60.0
"""A connection without ticks for this long counts as broken, as for MQTT's keep-alive. A new connection would lose
what waits at the device, so a shorter stall must not end this one."""
RETRY_S: Final = 1.0
RECONNECT_S: Final = 90.0
"""How long the recorder tries to connect again: long enough for a Pi to restart. An estimate."""
FETCH_S: Final = 60.0
"""How long the recorder fetches its backlog. A device keeps 4 MiB at QoS 0, which takes this long at 0.6 Mbit/s."""
LAST_MS: Final = 100
"""How long a recording goes on after Ctrl-C. Earlier messages may seem later, by the link's delay."""
BROKEN: Final = "the connection to the device was broken"
_NO_CLOCK: Final = (
    "warning: the device sends no timestamps, which need a flockmq device and permission to read local/; messages are "
    "saved with their arrival times, and a slow link may lose some without a warning"
)


async def record(
    target: Target,
    path: Path,
    topic_filters: list[str],
    messages_max: int | None,
    seconds: float | None,
    request: PictureRequest | None = None,
) -> bool:
    """Save messages in a new file until Ctrl-C, or until the message count or the time limit is reached.

    Without filters, all topics are saved, after the messages that the device has heard before. With a `request`, so
    are the frames of its model. A recording without any of the requested frames has failed, and is renamed.
    Returns whether the recording is free of gaps.

    Raises:
        NoDevice: No broker answers, or the connection is broken at the end.
        NotAcceptedError: The broker refuses a filter.
        RecordingError: The file exists, or cannot be written. No requested frame has come.
    """
    try:
        return await _Recorder(target, path, topic_filters, messages_max, request).run(seconds)
    except FileExistsError:
        raise RecordingError(f"{path} already exists; choose another name") from None
    except OSError as error:
        raise RecordingError(f"{path} cannot be written: {error.strerror}") from None


class _Recorder:
    """One run of the command. One task receives and writes, and `run` decides when that ends."""

    def __init__(
        self,
        target: Target,
        path: Path,
        topic_filters: list[str],
        messages_max: int | None,
        request: PictureRequest | None,
    ) -> None:
        self._target, self._path, self._filters = target, path, topic_filters
        self._messages_max, self._request = messages_max, request
        self._pictures = None if request is None else RequestedPictures(request)
        self._epoch_ns = time.time_ns() - time.monotonic_ns()
        self._writer: RecordingWriter | None = None
        """None until the first connection has subscribed."""
        self._timeline: Timeline | None = None
        """None while there is no connection."""
        self._broken: tuple[int, NoDevice] | None = None
        """While the connection is broken: up to when the recording is whole, and the error."""
        self._stopping = asyncio.Event()
        self._end_ms: int | None = None
        self._is_impatient = self._is_behind = self._is_checked = False

    async def run(self, seconds: float | None) -> bool:
        """Record, and print the summary. Return whether the recording is free of gaps."""
        receiving = asyncio.create_task(self._keep_receiving())
        try:
            with _on_interrupt(self._on_interrupt):
                while not (receiving.done() or self._is_done(seconds)):
                    await asyncio.wait([receiving], timeout=CHECK_S)
            if receiving.done():
                receiving.result()
        finally:
            receiving.cancel()
            try:
                if self._writer is not None:
                    self._finish(self._writer)
            finally:
                await cancel_and_wait(receiving)
        if self._writer is None:
            raise KeyboardInterrupt  # while it was connecting
        if self._broken is not None:
            raise self._broken[1]
        return not self._writer.has_gaps

    def _now_us(self) -> int:
        return (self._epoch_ns + time.monotonic_ns()) // 1000

    def _on_interrupt(self) -> None:
        self._is_impatient = self._stopping.is_set()
        self._stop(self._now_us() // 1000 + LAST_MS)

    def _stop(self, end_ms: int) -> None:
        if self._end_ms is not None:
            return
        self._end_ms = end_ms
        self._stopping.set()
        if self._writer and self._timeline and self._is_behind:
            behind_s = (end_ms - self._timeline.whole_ms(self._now_us())) / 1000
            self._writer.say(
                f"fetching the last {behind_s:.0f} s from the device; press Ctrl-C again to skip this"
            )

    def _is_done(self, seconds: float | None) -> bool:
        writer, timeline, now_us = self._writer, self._timeline, self._now_us()
        if writer is None:
            return self._stopping.is_set()
        if seconds is not None and now_us / 1000 >= writer.start_ms + 1000 * seconds:
            self._stop(writer.start_ms + round(1000 * seconds))
        if self._pictures and self._pictures.refusal:
            self._stop(now_us // 1000)
        if writer.is_full:
            return True
        if timeline is None:
            return self._stopping.is_set()
        if self._end_ms is None:
            self._warn(writer, timeline, now_us)
            return False
        has_all = timeline.whole_ms(now_us) > self._end_ms
        return has_all or self._is_impatient or now_us / 1000 > self._end_ms + 1000 * FETCH_S

    def _warn(self, writer: RecordingWriter, timeline: Timeline, now_us: int) -> None:
        behind_s = (now_us / 1000 - timeline.whole_ms(now_us)) / 1000
        if behind_s >= BEHIND_S and not self._is_behind:
            self._is_behind = True
            has_png = self._request is not None and not self._request.jpeg
            writer.say(
                f"warning: the recorder is {behind_s:.0f} s behind the device, and may lose messages; "
                f"{'add --jpeg' if has_png else 'record fewer topics'}, or use a better link"
            )
        elif behind_s < BEHIND_S / 4 and self._is_behind:
            self._is_behind = False
            writer.say("the recorder has caught up")
        if not self._is_checked and now_us / 1000 - writer.start_ms >= 1000 * ANSWER_S:
            self._check_device(writer, timeline)
        if (passed_ms := timeline.passed_ms(now_us)) is not None:
            writer.check_frames(passed_ms)

    def _check_device(self, writer: RecordingWriter, timeline: Timeline) -> None:
        """Say what the device cannot do. Stop if that includes JPEG."""
        self._is_checked, pictures = True, self._pictures
        if pictures and not (pictures.is_answered or writer.pictures):
            if pictures.request.jpeg and not timeline.has_clock:
                self._stop(self._now_us() // 1000)
                return
            if not self._is_behind:
                writer.say(f"warning: no frame has arrived; {pictures.why_none()}")
        if not timeline.has_clock:
            writer.say(_NO_CLOCK)

    async def _keep_receiving(self) -> None:
        """Receive, and connect again after a loss. Return if the connection stays broken."""
        retries_end_s = 0.0
        while True:
            try:
                async with listen(self._target, quiet=self._writer is not None) as client:
                    await self._receive(client)
            except NoDevice as error:
                if self._writer is None:
                    raise
                if self._broken is None:
                    self._note_loss(self._writer, error)
                    retries_end_s = time.monotonic() + RECONNECT_S
                elif time.monotonic() > retries_end_s:
                    return
            await asyncio.sleep(RETRY_S)

    async def _receive(self, client: ListeningClient) -> None:
        """Write the messages of one connection. Raises NoDevice if it falls silent."""
        timeline = Timeline(self._now_us(), has_pictures=self._pictures is not None)
        start_ms = self._now_us() // 1000
        await self._subscribe(client)
        writer = self._writer = self._writer or RecordingWriter(
            self._path, start_ms, self._request, self._messages_max
        )
        if self._broken is not None:
            writer.write(gap_line(self._broken[0], start_ms, BROKEN))
        self._timeline, self._broken, self._is_behind = timeline, None, False
        tasks = [asyncio.create_task(self._pass_on(client, timeline, writer))]
        if self._pictures is not None:
            tasks.append(asyncio.create_task(self._pictures.keep_asking(client, self._stopping)))
        try:
            while not (await asyncio.wait(tasks[:1], timeout=RETRY_S))[0]:
                if timeline.has_clock and self._now_us() - timeline.heard_us > SILENCE_S * 1e6:
                    raise NoDevice(
                        f"the broker on {self._target} has sent nothing for {SILENCE_S:g} s"
                    )
            tasks[0].result()
        finally:
            await cancel_and_wait(*tasks)

    async def _subscribe(self, client: ListeningClient) -> None:
        # A recording is useful without the clock, the camera's state and the earlier messages, too.
        await client.subscribe_all([CLOCK_TOPIC, *([CAMERA_TOPIC] if self._pictures else [])], 2)
        filters = [*(self._filters or ["#"]), *([self._pictures.topic] if self._pictures else [])]
        if refused := await client.subscribe_all(filters, 2, as_published=True):
            raise NotAcceptedError(
                f"the broker on {self._target} refuses to subscribe to {refused}"
            )
        if not self._filters and self._writer is None:
            await client.subscribe_all([NEWEST_TOPIC], 0)

    async def _pass_on(
        self, client: ListeningClient, timeline: Timeline, writer: RecordingWriter
    ) -> None:
        async for message in client.received():
            timeline.add(message, self._now_us())
            self._write(writer, timeline)

    def _write(self, writer: RecordingWriter, timeline: Timeline, *, is_last: bool = False) -> None:
        for line in timeline.due(self._end_ms or AT_MS_MAX, is_last=is_last):
            if self._pictures is None or self._pictures.accepts(
                line, line.at_ms - writer.start_ms, writer.say
            ):
                writer.write(line)

    def _note_loss(self, writer: RecordingWriter, error: NoDevice) -> None:
        timeline, self._timeline = self._timeline, None
        assert timeline is not None, "only a connection that has subscribed is lost"
        self._write(writer, timeline, is_last=True)
        self._broken = max(writer.start_ms, timeline.whole_ms(timeline.heard_us)), error
        if not self._stopping.is_set():
            writer.say(
                f"warning: {BROKEN}, so messages are missing; trying to reconnect for up to {RECONNECT_S:g} s"
            )

    def _finish(self, writer: RecordingWriter) -> None:
        """Write the rest and the summary. Raises RecordingError if no requested frame has come."""
        timeline, now_us = self._timeline, self._now_us()
        end_ms = self._end_ms = self._end_ms or now_us // 1000
        try:
            if timeline is not None:
                self._write(writer, timeline, is_last=True)
                if (whole_ms := timeline.whole_ms(now_us)) < end_ms and self._stopping.is_set():
                    writer.write(
                        gap_line(whole_ms, end_ms, "the recorder exited before it had fetched them")
                    )
                if not (timeline.has_clock or self._is_checked):
                    writer.say(_NO_CLOCK)
            elif self._broken is not None and self._broken[0] < end_ms:
                writer.write(gap_line(self._broken[0], end_ms, BROKEN))
            writer.finish(writer.last_ms if writer.is_full else end_ms)
        finally:
            if self._pictures is None or writer.pictures:
                writer.close()
            else:
                writer.set_aside()
        if self._pictures is not None and not writer.pictures and self._broken is None:
            raise RecordingError(f"no frame has arrived; {self._pictures.why_none()}")


@contextmanager
def _on_interrupt(callback: Callable[[], None]) -> Iterator[None]:
    """Call back at Ctrl-C and SIGTERM, if this is the main thread."""
    loop, handled = asyncio.get_running_loop(), []
    with suppress(RuntimeError):
        for number in signal.SIGINT, signal.SIGTERM:
            loop.add_signal_handler(number, callback)
            handled.append(number)
    try:
        yield
    finally:
        for number in handled:
            loop.remove_signal_handler(number)
