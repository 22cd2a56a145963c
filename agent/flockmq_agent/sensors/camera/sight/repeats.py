"""Tells a frozen camera from one that repeats pictures by habit. This module does no I/O.

Real frames differ by noise. But a video encoder may send nothing new for a still room until its next key frame, and a
snapshot may be renewed less often than it is fetched. Both pause again and again, which gives their usual pause.
"""

from __future__ import annotations

import zlib
from collections import deque
from typing import TYPE_CHECKING, Final, Literal

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.sensors.camera.capture.reader import Frame

__all__ = ["Repeats"]

BUFFERS: Final = 4
"""Recent pictures that do not count as new. A hung driver may cycle through its buffers, of which four are usual."""
MARGIN: Final = 1.5
"""By which factor a pause may exceed the usual one, since only some frames are examined."""
KEY_FRAMES_NS: Final = 12_000_000_000
"""The longest usual pause of a video. A "smart codec" sends a key frame every ten seconds or so."""
NOISE: Final = 32
MOVED_MAX: Final = 0.002
"""A room was still if at most this share of its pixels, a distant person's, changed by more than `NOISE` of 255."""


class Repeats:
    """The repeated pictures of one camera."""

    def __init__(self) -> None:
        self._checksums: deque[int] = deque(maxlen=BUFFERS)
        self._changed_ns = self._usual_ns = 0
        self._repeated: Frame | None = None
        self._last_pause = 0, 0
        """Its end and its length."""

    def judge(self, frame: Frame, frozen_ns: int) -> Literal["fresh", "old", "frozen"]:
        """Return what a frame is worth. An old one is no fault, but says nothing about the present."""
        checksum, pause_ns = (
            zlib.crc32(frame.picture[::4].tobytes()),
            frame.captured_ns - self._changed_ns,
        )
        if checksum not in self._checksums or not frame.is_live:
            if self._repeated is not None and MARGIN * pause_ns > frozen_ns:
                self._learn(self._repeated, frame, pause_ns)
            self._checksums.append(checksum)
            self._changed_ns, self._repeated = frame.captured_ns, None
            return "fresh"
        self._repeated = frame
        if pause_ns >= max(frozen_ns, MARGIN * self._usual_ns):
            return "frozen"
        return "fresh" if frame.is_stamped or pause_ns < frozen_ns else "old"

    def _learn(self, before: Frame, after: Frame, pause_ns: int) -> None:
        """Take two pauses in quick succession as usual. Those of a video must have hidden no movement."""
        if after.is_stamped and (pause_ns > KEY_FRAMES_NS or _has_moved(before, after)):
            return
        (end_ns, last_ns), self._last_pause = self._last_pause, (after.captured_ns, pause_ns)
        if self._changed_ns - end_ns < (shorter_ns := min(pause_ns, last_ns)):
            self._usual_ns = max(self._usual_ns, shorter_ns)


def _has_moved(before: Frame, after: Frame) -> bool:
    old, new = (each.picture[::2, ::2, 1].astype(np.int16) for each in (before, after))
    return old.shape != new.shape or bool((abs(new - old) > NOISE).mean() > MOVED_MAX)
