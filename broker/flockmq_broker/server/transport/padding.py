"""Constant-rate padding for links, against traffic analysis. The manual calls these *steady links*.

Encryption hides the content of a link, but not the timing and size of its messages. So a padded link writes the same
number of bytes at each beat: its data waits for the next beat, and padding fills the rest. Frames may continue in the
next beat. Everything that the connection writes passes through here, whatever protocol it belongs to.

Data that would take longer than BEATS_MAX is written at once, and is visible to an observer: models, and the largest
images. Otherwise the neighbour would give up the link, or request the same data again. The mesh sends other long
records in parts (`link/frame_builder.py`).

The padding applies to what this device writes; the neighbour decides about the other direction. If the device was busy,
beats are late, and if the network does not accept a beat, the next one is skipped.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.wire.frame import encode_padding
from flockmq_broker.mqtt.packets import publish_frames

if TYPE_CHECKING:
    from collections.abc import Callable

BEAT_S: Final = 0.2
"""The interval between beats. A message waits half of it on average. With shorter beats, headers take more than a sixth
of the traffic."""
KBIT_S_MIN: Final = 16
"""The minimum rate: 400 bytes per beat. Less would hardly hold the headers of a message."""
KBIT_S_MAX: Final = 2_000
"""The maximum rate: 50 KB per beat. With more, the padding would not fit into one frame."""
FRAME_BEATS: Final = 5
"""Beats for the mesh's longest frame: one second, half of LINK_TIMEOUT_MS. Urgent messages wait behind that frame."""
BEATS_MAX: Final = FRAME_BEATS + 2
"""The most that the mesh may have written ahead, in beats: the longest frame, one beat before it, and the MQTT headers.
"""
PADDING_HEAD_BYTES: Final = 3 + 5 + 5
"""Overhead of a padding packet besides its topic: the headers of the packet, the frame and the record."""


class ConstantRatePacer:
    """The timer that drives the constant-rate writes of one device's links.

    Args:
        kbit_s: The rate of each link, without the headers of TLS and TCP.
    """

    def __init__(self, kbit_s: int) -> None:
        self.beat_bytes = round(kbit_s * 1000 / 8 * BEAT_S)
        """The number of bytes that a link writes at each beat."""
        self.frame_bytes = self.beat_bytes * FRAME_BEATS
        """The size of the longest frame that may be paced."""
        self._links: list[ConstantRateTransport] = []
        self._next_s = 0.0

    def pad(
        self, transport: asyncio.Transport, topic_field: bytes, on_room: Callable[[], None]
    ) -> ConstantRateTransport:
        """Wrap a transport so that it is written to at each beat, until it closes.

        Args:
            transport: The connection. From now on, all data must be written to the returned wrapper.
            topic_field: The encoded topic of frames to the neighbour, for padding.
            on_room: Called when the buffer drains below one beat, after having held a full beat or more.
        """
        link = ConstantRateTransport(transport, topic_field, on_room, self.beat_bytes)
        if not self._links:
            # Do not align beats with whole seconds: if sensors report then, the device would be busy at each beat.
            self._next_s = asyncio.get_running_loop().time()
            self._schedule()
        self._links.append(link)
        return link

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        late_s = max(0.0, loop.time() - self._next_s)
        self._next_s += BEAT_S * (1 + late_s // BEAT_S)
        loop.call_at(self._next_s, self._beat)

    def _beat(self) -> None:
        self._links = [link for link in self._links if not link.is_closing()]
        if self._links:
            self._schedule()
        # Write to all links before any callback, so that the time of a write does not depend on what the others have to
        # send.
        for link in [link for link in self._links if link.beat()]:
            link.on_room()


class ConstantRateTransport(asyncio.Transport):
    """A transport that buffers written data until the next beat."""

    def __init__(
        self,
        transport: asyncio.Transport,
        topic_field: bytes,
        on_room: Callable[[], None],
        beat_bytes: int,
    ) -> None:
        super().__init__()
        self._transport = transport
        self._topic_field = topic_field
        self.on_room = on_room
        self._beat_bytes = beat_bytes
        self._waiting = bytearray()
        self._has_begun = False
        """Whether anything was written. The neighbour accepts no padding before the first frame."""

    def beat(self) -> bool:
        """Write one beat of data and padding. Return whether the buffer has just drained below one beat."""
        waiting, beat_bytes = self._waiting, self._beat_bytes
        if not self._has_begun or self._transport.get_write_buffer_size():
            return False
        was_full = len(waiting) >= beat_bytes
        if not was_full:
            self._pad()
        beats = len(waiting) // beat_bytes if len(waiting) > BEATS_MAX * beat_bytes else 1
        for _ in range(beats):  # so that all TLS records have the same size
            self._transport.write(bytes(waiting[:beat_bytes]))
            del waiting[:beat_bytes]
        return was_full and len(waiting) < beat_bytes

    def _pad(self) -> None:
        """Fill the beat with padding. If the gap is too short for a packet, the packet continues in the next beat."""
        head_bytes = len(self._topic_field) + PADDING_HEAD_BYTES
        while (missing := self._beat_bytes - len(self._waiting)) > 0:
            padding = encode_padding(max(0, missing - head_bytes))
            self._waiting += publish_frames(self._topic_field, [padding])

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer whole packets for the next beats."""
        self._waiting += data
        self._has_begun = True

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that are buffered here and in the underlying transport."""
        return len(self._waiting) + self._transport.get_write_buffer_size()

    def close(self) -> None:
        """Write the rest at once, and close."""
        self._pad()
        self._transport.write(bytes(self._waiting))
        self._waiting.clear()
        self._transport.close()

    def abort(self) -> None:
        """Close at once. Buffered data is lost."""
        self._waiting.clear()
        self._transport.abort()

    def is_closing(self) -> bool:
        """Return whether the connection is closed, or about to be."""
        return self._transport.is_closing()

    def can_write_eof(self) -> bool:
        """Return False: half-closing is not supported."""
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the underlying transport."""
        return self._transport.get_extra_info(name, default)

    def pause_reading(self) -> None:
        """Stop reading."""
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Continue reading."""
        self._transport.resume_reading()
