"""Reads frames with OpenCV. Only imported if a camera is configured, since OpenCV takes 40 MB.

FFmpeg's own log messages are off, since they may contain a stream's address. Each source has one thread: OpenCV
releases the interpreter lock while it waits and decodes. A file that crashes FFmpeg ends the device; only read trusted
files.

Memory, measured at 1080p: a decoder holds one frame for MJPEG and otherwise three to six, of 3 to 5 MB each, and OpenCV
holds one of 6 MB. Each further decoder thread takes 3 to 8 MB, so the cameras divide a fixed number of threads between
them, just as they share the CPU. The number of threads is the only setting that OpenCV offers. Large blocks are
returned to the kernel when they are freed; glibc would otherwise cache up to 15 MB of them per camera.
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
from flockmq_agent.sensors.camera.detection.formats import ImageFit
from flockmq_agent.sensors.camera.detection.letterbox import fitted
from flockmq_agent.sensors.camera.detection.resampling import with_rows

if TYPE_CHECKING:
    from flockmq_agent.sensors.camera.capture.reader import Picture
    from flockmq_agent.sensors.camera.capture.source import Source

__all__ = ["OpenCvSource", "prepared"]

OPEN_MS: Final = 5_000
"""Time-out for opening a stream. A camera on the same network answers within a second, or after a few attempts while it
starts. An estimate."""
READ_MS: Final = 5_000
"""Read time-out: a stream without a frame for this long has ended silently. An estimate."""
PORTS: Final = {"rtsp": 554, "rtsps": 322, "http": 80, "https": 443}
"""The default port of each URL scheme."""
PIXELS_MAX: Final = 3840 * 2160
"""Maximum frame size: 4K, which takes 25 MB per frame."""
FILE_FPS: Final = 25.0
"""The frame rate assumed for a file that does not state a plausible one."""
FPS_RANGE: Final = (1.0, 240.0)
"""Plausible frame rates of a file."""
THREADS_MAX: Final = 4
"""Decoder threads for all cameras together, though each camera gets at least one. Four threads decode 4K on small
boards. An estimate."""
M_MMAP_THRESHOLD: Final = -3
"""An option of glibc; see mallopt(3)."""
LARGE_BYTES: Final = 400_000
"""glibc's mmap threshold: below a decoded frame of 640 x 480 pixels, and above what the broker reads at once."""

cv2.utils.logging.setLogLevel(cv2.utils.logging.LOG_LEVEL_SILENT)
_mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # other C libraries have none
if _mallopt is not None:
    _mallopt(M_MMAP_THRESHOLD, LARGE_BYTES)


class OpenCvSource:
    """An open source.

    Args:
        source: The source to read.
        width: Width of the returned frames.
        height: Height of the returned frames.
        placing: How frames are fitted to this size; one side is shorter if they stay undistorted.
        whole_side: Length in pixels of the longer side of the frames for display; 0: none are wanted.
        cameras: The number of cameras that share the CPU, including this one.

    Raises:
        SourceLost: The source cannot be opened.
    """

    def __init__(
        self,
        source: Source,
        width: int,
        height: int,
        *,
        placing: ImageFit = ImageFit.STRETCHED,
        whole_side: int = 0,
        cameras: int = 1,
    ) -> None:
        self.aspect = 1.0
        self.whole: Picture | None = None
        self._whole_side = whole_side
        self._input_size = (height, width)
        self._placing = placing
        if source.kind is SourceKind.DEVICE:
            self._capture = cv2.VideoCapture(source.where, cv2.CAP_V4L2)
            # Deliver the newest frame, not four old ones.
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
            raise SourceLost(_diagnose_open_failure(source))
        self.period_s = self._frame_period_s() if source.kind is SourceKind.FILE else 0.0
        pixels = self._number(cv2.CAP_PROP_FRAME_WIDTH) * self._number(cv2.CAP_PROP_FRAME_HEIGHT)
        if pixels > PIXELS_MAX:
            self.close()
            raise SourceLost(f"its pictures have {pixels:.0f} pixels; the limit is {PIXELS_MAX}")

    def grab(self) -> bool:
        """Wait for the next frame. Return False if the source has ended."""
        return bool(self._capture.grab())

    def picture(self) -> Picture | None:
        """Return the grabbed frame, RGB; None if it is damaged."""
        whole, picture = self._capture.retrieve()
        if not whole or picture is None or picture.ndim != 3 or picture.shape[2] != 3:
            return None
        taken = cast("Picture", picture)
        self.aspect = taken.shape[1] / taken.shape[0]
        if self._whole_side:
            side = min(self._whole_side, max(taken.shape[:2]))
            size = fitted((taken.shape[0], taken.shape[1]), (side, side), ImageFit.CENTRED)
            self.whole = _scaled(taken, size, is_smooth=True)
        return prepared(taken, self._input_size, self._placing)

    def close(self) -> None:
        """Close the source."""
        self._capture.release()

    def _frame_period_s(self) -> float:
        fps = self._number(cv2.CAP_PROP_FPS)
        return 1 / (fps if FPS_RANGE[0] <= fps <= FPS_RANGE[1] else FILE_FPS)

    def _number(self, name: int) -> float:
        return float(self._capture.get(name))


def _diagnose_open_failure(source: Source) -> str:
    """Diagnose why a source cannot be opened, and return the error text."""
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
    """Return the number of decoder threads for each camera."""
    return max(1, min(len(os.sched_getaffinity(0)), THREADS_MAX) // cameras)


def prepared(picture: Picture, input_size: tuple[int, int], placing: ImageFit) -> Picture:
    """Resize a frame for the camera's model, with the filter that the model was trained with, and return RGB.

    YOLO, YOLOX and RF-DETR were trained on images that were shrunk without anti-aliasing. With anti-aliasing they miss
    objects, and find others in boxes that are off by a quarter. DETR, RT-DETR and D-FINE were trained on images resized
    by Pillow; other filters move the boxes of small objects by up to a sixth.

    Args:
        picture: The frame as OpenCV reads it, BGR.
        input_size: Height and width of the model's input.
        placing: How the frame is fitted into the input.
    """
    size = fitted((picture.shape[0], picture.shape[1]), input_size, placing)
    if placing is ImageFit.STRETCHED_AS_PILLOW:
        height, width = size
        columns = with_rows(cast("Picture", cv2.transpose(picture)), width)
        resized = with_rows(cast("Picture", cv2.transpose(columns)), height)
        return cast("Picture", cv2.cvtColor(resized, cv2.COLOR_BGR2RGB))
    return _scaled(picture, size, is_smooth=placing is ImageFit.STRETCHED)


def _scaled(picture: Picture, size: tuple[int, int], *, is_smooth: bool) -> Picture:
    """Resize a BGR image and return RGB. With `is_smooth`, shrinking averages over all pixels."""
    height, width = size
    grows = height > picture.shape[0] or width > picture.shape[1]
    # INTER_AREA repeats pixels when it enlarges.
    how = cv2.INTER_AREA if is_smooth and not grows else cv2.INTER_LINEAR
    resized = cv2.resize(picture, (width, height), interpolation=how)
    return cast("Picture", cv2.cvtColor(resized, cv2.COLOR_BGR2RGB))
