"""Measures for how long a camera has shown nothing new. Real frames differ by noise. This module does no I/O."""

from __future__ import annotations

import zlib
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq.features.cameras.sight.faults import FROZEN, LATE, Fault
from flockmq_agent.contract.limits import FROZEN_MS

if TYPE_CHECKING:
    from flockmq.features.cameras.frames import Frame, FrameSize

BUFFERS: Final = 4
"""Recent pictures that do not count as new. A hung driver may cycle through its buffers, of which four are usual."""
VIDEO_PAUSE_MS: Final = 20_000
"""`FROZEN_MS` for a video, whose encoder may send nothing new for a still room until its next key frame. A "smart
codec" sends one every 10 to 15 s."""


def allowed_pause_ms(frozen_ms: int | None) -> int:
    """Return `frozen_ms` if the user has raised it, and so accepts frames of that age; otherwise 0."""
    return frozen_ms if frozen_ms and frozen_ms > FROZEN_MS else 0


def stream_fault(frame: Frame, frozen_ms: int | None, deadline_ms: int) -> Fault | None:
    """Return whether a frame is frozen or late, given its camera's keys of these names."""
    if frame.pause_ms >= (frozen_ms or (VIDEO_PAUSE_MS if frame.is_stamped else FROZEN_MS)):
        return FROZEN
    return LATE if frame.lag_ns > deadline_ms * 1_000_000 else None


class Repeats:
    """The repeated pictures of one camera."""

    def __init__(self) -> None:
        self._checksums: deque[int] = deque(maxlen=BUFFERS)
        self._changed_ns = 0
        self._size: FrameSize | None = None
        self._is_repeating = False
        self._doubtful = 0
        """How many more frames may be old pictures in a new size."""

    def pause_ms(self, frame: Frame) -> float:
        """Note a frame, and return the time since the last new picture. A recording may repeat any."""
        checksum = zlib.crc32(frame.picture[::4].tobytes())
        if frame.size != self._size and self._is_repeating:
            self._doubtful = BUFFERS
        is_known = checksum in self._checksums
        if not is_known:
            self._checksums.append(checksum)
        self._is_repeating = frame.is_live and (is_known or self._doubtful > 0)
        self._size, self._doubtful = frame.size, max(self._doubtful - 1, 0)
        if not self._is_repeating:
            self._changed_ns = frame.captured_ns
        return (frame.captured_ns - self._changed_ns) / 1e6
