"""Puts the messages of one connection in the order and at the times in which the device has routed them.

The device adds its monotonic time to each message, and sends ticks through both of the client's queues. A message is
held until both ticks have passed its time. Times are translated to the recorder's clock, by the quickest delivery that
was seen. So the device's wall clock does not matter.

Other brokers send no ticks. Their messages pass at once, with their time of arrival.
This module does no I/O.
"""

from __future__ import annotations

import heapq
from itertools import count
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.messages.gaps import GAP_TOPIC, GapMark
from flockmq.cli.output.message_line import MessageLine, message_line
from flockmq_agent.contract.recording import CAMERA_TOPIC, JPEG_TOPIC, PICTURE_TOPIC
from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.topics import CLOCK_TOPIC, LOSS_PAYLOAD, TIMESTAMP_PROPERTY

if TYPE_CHECKING:
    from collections.abc import Iterator

    import aiomqtt

FRAME_DELAY_US: Final = 1_000_000
"""How much later than its camera's earlier frames a frame may be sent, and still get the time at which it was taken.
Otherwise it gets that of the last line."""
FRAME_DELAY_US_MAX: Final = 7_000_000
"""The longest that messages wait for frames: a camera's `delay_ms` can be 5 s, and its stream can lag as well."""
HANDSHAKE_US: Final = 5_000_000
"""How long a message at QoS 2 may lag behind a later one at QoS 1: a round trip on a congested link. An estimate."""
HELD_BYTES_MAX: Final = 64 * MIB
"""Maximum size of the held messages: ten seconds of the largest frames at 5 a second. Beyond it, the oldest pass."""
LINE_BYTES: Final = 300
"""The memory of a held message without its payload. An estimate."""
DRIFT: Final = 0.0002
"""How much slower the device's clock may run than the recorder's. Crystals differ by up to half of this."""
TOO_SLOW: Final = "the link to the device was too slow"


def gap_line(from_ms: int, to_ms: int, why: str) -> MessageLine:
    """Return the line that marks lost messages."""
    payload = msgspec.json.encode(GapMark(from_ms, why)).decode()
    return MessageLine(to_ms, GAP_TOPIC, payload, 0, retained=False)


class Timeline:
    """The messages of one connection that wait for earlier ones. All arguments are in the recorder's microseconds."""

    def __init__(self, now_us: int, *, has_pictures: bool) -> None:
        self.has_clock = False
        """Whether the device sends its time."""
        self.heard_us = now_us
        """When the last message arrived."""
        self._delay_us = FRAME_DELAY_US if has_pictures else 0
        self._offset_us = 0.0
        """The recorder's time minus the device's. The other fields are in the device's time."""
        self._ticks_us = [0, 0]
        """The last tick at QoS 0, and that above it."""
        self._newest_us = [0, 0, 0]
        """By QoS: the last timestamp."""
        self._has_lost = False
        self._gap_end_us = 0
        self._held: list[tuple[int, int, MessageLine, int | None]] = []
        """A heap of time, number, line, and for a gap its start."""
        self._held_bytes = 0
        self._numbers = count()

    def whole_ms(self, now_us: int) -> int:
        """Return the time up to which all routed messages have arrived, or are known to be lost."""
        return self._local_ms(min(self._ticks_us)) if self.has_clock else now_us // 1000

    def passed_ms(self, now_us: int) -> int | None:
        """Return the time up to which `due` has passed all lines on; None if that time lies in a gap."""
        if not self.has_clock:
            return now_us // 1000
        passed_us = min(self._ticks_us) - self._delay_us
        return self._local_ms(passed_us) if passed_us >= self._gap_end_us else None

    def add(self, message: aiomqtt.Message, now_us: int) -> None:
        """Take a message that has just arrived."""
        line = message_line(message, 0)
        is_tick = line.topic == CLOCK_TOPIC
        routed_us = _take_timestamp(line) if self.has_clock or is_tick else None
        is_loss = is_tick and message.payload == LOSS_PAYLOAD
        if routed_us is not None:
            if is_loss:  # in the delivery log; the notice has the time of the next message there
                self._mark_gap(max(self._newest_us[1:]), routed_us)
            self._follow_clock(routed_us, line.qos, now_us)
        self.heard_us = now_us
        if is_tick:
            self._has_lost |= is_loss and not line.qos
            self._ticks_us[bool(line.qos)] = self._newest_us[line.qos]
        elif not self.has_clock:
            line.at_ms = now_us // 1000
            self._hold(0, line)
        else:  # retained values have no timestamp, and follow the first tick
            is_of_camera = line.topic in {PICTURE_TOPIC, JPEG_TOPIC, CAMERA_TOPIC}
            taken_us = _take_timestamp(line) if is_of_camera else None
            if taken_us and routed_us and line.topic != CAMERA_TOPIC:
                delay_us = min(routed_us - taken_us + FRAME_DELAY_US, FRAME_DELAY_US_MAX)
                self._delay_us = max(self._delay_us, delay_us)
            self._hold(taken_us or self._newest_us[line.qos], line)

    def due(self, end_ms: int, *, is_last: bool = False) -> Iterator[MessageLine]:
        """Yield the lines before which no other is expected; with `is_last`, all. Those after `end_ms` are dropped."""
        until_us = max(0, min(self._ticks_us) - self._delay_us)
        while self._held and (
            is_last or self._held[0][0] <= until_us or self._held_bytes > HELD_BYTES_MAX
        ):
            at_us, _, line, from_us = heapq.heappop(self._held)
            self._held_bytes -= len(line.payload) + LINE_BYTES
            line.at_ms = line.at_ms or self._local_ms(at_us)
            if from_us is not None and (from_ms := self._local_ms(from_us)) < end_ms:
                yield gap_line(from_ms, min(line.at_ms, end_ms), TOO_SLOW)
            elif from_us is None and line.at_ms <= end_ms:
                yield line

    def _follow_clock(self, routed_us: int, qos: int, now_us: int) -> None:
        offset_us = now_us - routed_us
        if not self.has_clock:
            self.has_clock, self._offset_us = True, offset_us
            self._ticks_us, self._newest_us = [routed_us] * 2, [routed_us] * 3
        self._offset_us = min(offset_us, self._offset_us + DRIFT * (now_us - self.heard_us))
        if self._has_lost and not qos:
            self._has_lost = False
            self._mark_gap(self._newest_us[0], routed_us)
        # Times from the device's delivery log are only exact to a millisecond, and must not change the order.
        self._newest_us[qos] = max(self._newest_us[qos], routed_us)
        if qos:  # no ticks come through this queue while it has a backlog on the device's disk
            self._ticks_us[1] = max(self._ticks_us[1], routed_us - HANDSHAKE_US)

    def _mark_gap(self, from_us: int, to_us: int) -> None:
        self._gap_end_us = max(self._gap_end_us, to_us)
        self._hold(to_us, gap_line(0, 0, ""), min(from_us, to_us))

    def _hold(self, at_us: int, line: MessageLine, gap_from_us: int | None = None) -> None:
        heapq.heappush(self._held, (at_us, next(self._numbers), line, gap_from_us))
        self._held_bytes += len(line.payload) + LINE_BYTES

    def _local_ms(self, device_us: int) -> int:
        return max(0, int(device_us + self._offset_us) // 1000)


def _take_timestamp(line: MessageLine) -> int | None:
    """Remove a line's last user property, and return its value, if it is a timestamp."""
    properties = line.properties
    if properties is None or not properties.user:
        return None
    name, value = properties.user[-1]
    if name != TIMESTAMP_PROPERTY or not (value.isdecimal() and len(value) < 20):
        return None
    properties.user = properties.user[:-1]
    if properties == type(properties)():
        line.properties = None
    return int(value)
