"""Reads pictures with OpenCV. Only imported if a camera is configured, since OpenCV takes 40 MB.

FFmpeg's own messages are off, since they may contain a stream's address. Each source has one thread: OpenCV releases
the interpreter lock while it waits and decodes. A file that crashes FFmpeg ends the device; only read trusted files.

Memory, measured at 1080p: a decoder holds one picture for MJPEG, else three to six, of 3 to 5 MB each, and OpenCV one
of 6 MB. Each further thread takes 3 to 8 MB, so cameras share the threads, as they share the processor. OpenCV lets us
set only the number of threads. Large blocks go back to the kernel when they are freed: glibc keeps them for later
otherwise, for each camera its own, up to 15 MB.
"""

from __future__ import annotations

import ctypes
import os
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import urlsplit

os.environ.setdefault("OPENCV_FFMPEG_LOGLEVEL", "-8")  # FFmpeg reads it once, at its first use

import cv2

from flockmq_agent.sensors.camera.capture.reader import SourceLost
from flockmq_agent.sensors.camera.capture.source import SourceKind
from flockmq_agent.sensors.camera.detection.formats import Placing
from flockmq_agent.sensors.camera.detection.letterbox import fitted
from flockmq_agent.sensors.camera.detection.resampling import with_rows

if TYPE_CHECKING:
    from flockmq_agent.sensors.camera.capture.reader import Picture
    from flockmq_agent.sensors.camera.capture.source import Source

__all__ = ["OpenCvSource", "prepared"]

OPEN_MS: Final = 5_000
"""A camera on the same network answers within a second, or after a few attempts while it starts. Guess."""
READ_MS: Final = 5_000
"""A stream without a picture for this time has ended silently. Guess."""
PORTS: Final = {"rtsp": 554, "rtsps": 322, "http": 80, "https": 443}
"""Of addresses without one."""
PIXELS_MAX: Final = 3840 * 2160
"""4K: 25 MB a picture."""
FILE_FPS: Final = 25.0
"""For a file without a frame rate."""
FPS_RANGE: Final = (1.0, 240.0)
"""Plausible frame rates of a file."""
THREADS_MAX: Final = 4
"""Threads that decode, of all cameras together unless there are more. Four decode 4K on small boards. Guess."""
M_MMAP_THRESHOLD: Final = -3
"""An option of glibc; see mallopt(3)."""
LARGE_BYTES: Final = 400_000
"""A picture of 640 x 480 pixels, as decoders hold it, has more, and what the broker reads at once less."""

cv2.utils.logging.setLogLevel(cv2.utils.logging.LOG_LEVEL_SILENT)
_mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # other C libraries have none
if _mallopt is not None:
    _mallopt(M_MMAP_THRESHOLD, LARGE_BYTES)


class OpenCvSource:
    """An open source.

    Args:
        source: What to read.
        width: Width of the returned pictures.
        height: Height of the returned pictures.
        placing: How they fill this size; one side is shorter if they stay undistorted.
        whole_side: Pixels of the longer side of pictures for people; 0: none are wanted.
        cameras: Cameras that share the processor, this one included.

    Raises:
        SourceLost: It cannot be opened.
    """

    def __init__(
        self,
        source: Source,
        width: int,
        height: int,
        *,
        placing: Placing = Placing.STRETCHED,
        whole_side: int = 0,
        cameras: int = 1,
    ) -> None:
        self.aspect = 1.0
        self.whole: Picture | None = None
        self._whole_side = whole_side
        self._room = (height, width)
        self._placing = placing
        if source.kind is SourceKind.DEVICE:
            self._capture = cv2.VideoCapture(source.where, cv2.CAP_V4L2)
            # Deliver the newest picture, not four old ones.
            self._capture.set(cv2.CAP_PROP_BUFFERSIZE, 1)
        else:
            limits = [
                cv2.CAP_PROP_OPEN_TIMEOUT_MSEC,
                OPEN_MS,
                cv2.CAP_PROP_READ_TIMEOUT_MSEC,
                READ_MS,
                cv2.CAP_PROP_N_THREADS,
                _threads(cameras),
            ]
            self._capture = cv2.VideoCapture(source.where, cv2.CAP_FFMPEG, limits)
        if not self._capture.isOpened():
            raise SourceLost(_refusal(source))
        self.period_s = self._pace() if source.kind is SourceKind.FILE else 0.0
        pixels = self._number(cv2.CAP_PROP_FRAME_WIDTH) * self._number(cv2.CAP_PROP_FRAME_HEIGHT)
        if pixels > PIXELS_MAX:
            self.close()
            raise SourceLost(f"its pictures have {pixels:.0f} pixels; the limit is {PIXELS_MAX}")

    def grab(self) -> bool:
        """Wait for the next picture. Return False if the source has ended."""
        return bool(self._capture.grab())

    def picture(self) -> Picture | None:
        """Return the grabbed picture, RGB; None if it is damaged."""
        whole, picture = self._capture.retrieve()
        if not whole or picture is None or picture.ndim != 3 or picture.shape[2] != 3:
            return None
        taken = cast("Picture", picture)
        self.aspect = taken.shape[1] / taken.shape[0]
        if self._whole_side:
            side = min(self._whole_side, max(taken.shape[:2]))
            size = fitted((taken.shape[0], taken.shape[1]), (side, side), Placing.CENTRED)
            self.whole = _scaled(taken, size, is_smooth=True)
        return prepared(taken, self._room, self._placing)

    def close(self) -> None:
        """Close the source."""
        self._capture.release()

    def _pace(self) -> float:
        fps = self._number(cv2.CAP_PROP_FPS)
        return 1 / (fps if FPS_RANGE[0] <= fps <= FPS_RANGE[1] else FILE_FPS)

    def _number(self, name: int) -> float:
        return float(self._capture.get(name))


def _refusal(source: Source) -> str:
    """Return why a source cannot be opened."""
    try:
        if source.kind is SourceKind.ADDRESS:
            parts = urlsplit(source.shown)
            place = parts.hostname, parts.port or PORTS[parts.scheme]
            socket.create_connection(place, OPEN_MS / 1000).close()
        else:
            Path(source.shown).open("rb").close()
    except OSError as error:
        return f"it cannot be opened: {error.strerror or error}"
    if source.kind is SourceKind.ADDRESS:
        return "it cannot be opened: its machine answers, but gives no video; check path, name and password"
    if source.kind is SourceKind.DEVICE:
        return "it cannot be opened: another program uses it, or it gives no pictures"
    return "it is no video that OpenCV reads, or not complete; an MP4 file can be read when its recording has ended"


def _threads(cameras: int) -> int:
    """Return how many threads decode the pictures of each camera."""
    return max(1, min(len(os.sched_getaffinity(0)), THREADS_MAX) // cameras)


def prepared(picture: Picture, room: tuple[int, int], placing: Placing) -> Picture:
    """Return a picture as the camera's model wants it, RGB.

    YOLO, YOLOX and RF-DETR were trained with pictures that are not smoothed when they shrink. Smoothed ones make them
    miss objects, and find others in boxes that are off by a quarter. DETR, RT-DETR and D-FINE were trained with
    Pillow's pictures; other filters move the boxes of small objects by up to a sixth.

    Args:
        picture: As OpenCV reads it, with blue first.
        room: Height and width of the model's pictures.
        placing: How it fills them.
    """
    size = fitted((picture.shape[0], picture.shape[1]), room, placing)
    if placing is Placing.STRETCHED_AS_PILLOW:
        height, width = size
        columns = with_rows(cast("Picture", cv2.transpose(picture)), width)
        resized = with_rows(cast("Picture", cv2.transpose(columns)), height)
        return cast("Picture", cv2.cvtColor(resized, cv2.COLOR_BGR2RGB))
    return _scaled(picture, size, is_smooth=placing is Placing.STRETCHED)


def _scaled(picture: Picture, size: tuple[int, int], *, is_smooth: bool) -> Picture:
    """Return a picture with another height and width, RGB. If it is smooth, all pixels count when it shrinks."""
    height, width = size
    grows = height > picture.shape[0] or width > picture.shape[1]
    # INTER_AREA repeats pixels when it enlarges.
    how = cv2.INTER_AREA if is_smooth and not grows else cv2.INTER_LINEAR
    resized = cv2.resize(picture, (width, height), interpolation=how)
    return cast("Picture", cv2.cvtColor(resized, cv2.COLOR_BGR2RGB))
