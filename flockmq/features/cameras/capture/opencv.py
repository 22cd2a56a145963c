"""Reads frames with OpenCV. Only imported if a camera is configured, since OpenCV takes 40 MB.

FFmpeg's own log messages are off, since they may contain a stream's address. Each source has one thread: OpenCV
releases the interpreter lock while it waits and decodes. A file that crashes FFmpeg ends the device; only read trusted
files.

Memory, measured at 1080p: a decoder holds one frame for MJPEG and otherwise three to six, of 3 to 5 MB each, and OpenCV
holds two of 6 MB. Large blocks are returned to the kernel when they are freed; glibc would otherwise cache up to 15 MB
of them per camera.

Each further decoder thread takes 3 to 8 MB, and holds back one frame. So a stream gets only as many threads as its
pixel rate needs. Their number can only be set before a stream is opened, so a large stream is opened twice.
"""

from __future__ import annotations

import contextlib
import ctypes
import math
import os
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import urlsplit

os.environ.setdefault("OPENCV_FFMPEG_LOGLEVEL", "-8")  # FFmpeg reads it once, at its first use
# OpenCV otherwise opens one source at a time, so that a dead camera makes all others wait. FFmpeg has its own locks.
os.environ.setdefault("OPENCV_FFMPEG_IS_THREAD_SAFE", "1")
# FFmpeg otherwise measures a stream's rate on 20 frames before it delivers one. `prefer_tcp` is OpenCV's default.
os.environ.setdefault("OPENCV_FFMPEG_CAPTURE_OPTIONS", "rtsp_flags;prefer_tcp|fpsprobesize;3")

import cv2

from flockmq.features.cameras.capture.crop import cropped
from flockmq.features.cameras.capture.photo import PhotoCapture, open_photo
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.source import SourceKind
from flockmq.features.cameras.detection.letterbox import fitted
from flockmq.features.cameras.detection.resampling import with_rows
from flockmq.features.cameras.frames import ImageFit

if TYPE_CHECKING:
    from flockmq.features.cameras.capture.source import Source
    from flockmq.features.cameras.frames import FrameSize, Picture
    from flockmq_agent.core.config.tables.inputs import Crop

OPEN_MS: Final = 20_000
"""Time-out for opening a stream. A busy recorder takes seconds for each answer, and FFmpeg then waits for a
key frame, which cameras with a "smart codec" send every ten seconds or so. An estimate."""
READ_MS: Final = 15_000
"""Read time-out: a stream without a frame for this long has ended silently. It covers the wait for a key frame."""
CONNECT_S: Final = 3.0
"""Time-out of the connection that finds out why a stream cannot be opened."""
DAMAGED_MAX: Final = 300
"""Maximum packets in a row that cannot be decoded: ten seconds at 30 frames a second, until the next key frame."""
PORTS: Final = {"rtsp": 554, "rtsps": 322, "http": 80, "https": 443}
"""The default port of each URL scheme."""
PIXELS_MAX: Final = 3840 * 2160
"""Maximum frame size: 4K, which takes 25 MB per frame. A larger photo is shrunk."""
USUAL_FPS: Final = 25.0
"""The frame rate assumed for a source that does not state a plausible one."""
FPS_RANGE: Final = (1.0, 240.0)
"""Plausible frame rates."""
USB_BUFFERS: Final = 2
"""The driver fills one buffer while OpenCV holds the other. With only one, some cameras deliver half their rate."""
THREADS_MAX: Final = 4
"""Decoder threads for all cameras together, though each camera gets at least one. Four threads decode 4K on small
boards. An estimate."""
THREAD_PIXELS_PER_S: Final = 40e6
"""The pixel rate that one decoder thread handles: 1080p at 19 frames a second. An estimate for a Raspberry Pi 4."""
SINGLE_THREADED: Final = cv2.VideoWriter.fourcc(*"MJPG")
"""The codec of snapshots and MJPEG streams, which FFmpeg decodes in one thread."""
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
"""Options of glibc; see mallopt(3)."""
LARGE_BYTES: Final = 3_000_000
"""glibc's mmap threshold, and how much free memory it keeps: below a decoded frame of 1080p, and above the output of a
YOLO. Memory that is mapped anew for each frame costs a millisecond for each MB."""

getattr(cv2.utils, "logging", cv2).setLogLevel(0)  # silent; OpenCV 4.11 has no `utils.logging`
_mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # other C libraries have none
if _mallopt is not None:
    _mallopt(M_MMAP_THRESHOLD, LARGE_BYTES)
    _mallopt(M_TRIM_THRESHOLD, LARGE_BYTES)


class OpenCvSource:
    """An open source.

    Args:
        source: The source to read.
        width: Width of the returned frames.
        height: Height of the returned frames.
        placing: How frames are fitted to this size; one side is shorter if they stay undistorted.
        whole_side: Maximum pixels on the longer side of `whole`; 0: it is not wanted.
        cameras: The number of cameras that share the CPU, including this one.
        resolution: Width and height that a camera of this machine must deliver.
        crop: The region that the returned frames show; `whole` is not cropped.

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
        resolution: tuple[int, int] | None = None,
        crop: Crop | None = None,
    ) -> None:
        self.aspect = 1.0
        self.whole: Picture | None = None
        self.stamp_ns: int | None = None
        self._whole_side = whole_side
        self._input_size = (height, width)
        self._placing = placing
        self._crop = crop
        self._buffer: Picture | None = None
        """The last frame's memory, which the next one reuses: new memory costs 3 ms at 1080p."""
        self._attempts = 1 if source.kind is SourceKind.DEVICE else DAMAGED_MAX
        self._capture = open_capture(source, threads=1)
        if resolution is not None:
            self._set_resolution(*resolution)
        pixels = self._number(cv2.CAP_PROP_FRAME_WIDTH) * self._number(cv2.CAP_PROP_FRAME_HEIGHT)
        if pixels > PIXELS_MAX:
            self.close()
            raise SourceLost(f"its frames have {pixels:.0f} pixels; the limit is {PIXELS_MAX}")
        fps = self._number(cv2.CAP_PROP_FPS)
        fps = fps if FPS_RANGE[0] <= fps <= FPS_RANGE[1] else USUAL_FPS
        self.period_s = 1 / fps if source.kind is SourceKind.FILE else 0.0
        self._usb_period_s = 1 / fps if source.kind is SourceKind.DEVICE else math.inf
        """The time between frames that a USB camera states. In dim light, the real one is longer."""
        self._grabbed_s = math.inf
        threads = _threads(pixels * fps, cameras)
        is_video = self._number(cv2.CAP_PROP_FOURCC) != SINGLE_THREADED
        # MJPEG over HTTP has no timestamps, and FFmpeg makes some up.
        self._has_timestamps = source.kind is SourceKind.ADDRESS and (
            is_video or source.shown.startswith("rtsp")
        )
        if threads > 1 and is_video and source.kind is not SourceKind.DEVICE:
            self.close()
            self._capture = open_capture(source, threads)

    def grab(self) -> bool:
        """Wait for the next frame. Return False if the source has ended.

        OpenCV reports a damaged packet just like the end, so only repeated failures or a time-out count as the end.
        """
        until_s = time.monotonic() + READ_MS / 1000
        for _ in range(self._attempts):
            if self._grab_fresh():
                if self._has_timestamps:  # OpenCV gives 0 for a frame without a timestamp
                    self.stamp_ns = round(self._number(cv2.CAP_PROP_POS_MSEC) * 1e6) or None
                return True
            if time.monotonic() >= until_s:
                break
        return False

    def picture(self) -> Picture | None:
        """Return the grabbed frame, RGB; None if it is damaged."""
        whole, picture = self._capture.retrieve(self._buffer)
        if not whole or picture is None or picture.ndim != 3 or picture.shape[2] != 3:
            return None
        taken = cast("Picture", picture)
        self.aspect = taken.shape[1] / taken.shape[0]
        if self._whole_side:
            self.whole = shrunk(taken, self._whole_side)
        self._buffer = None if self.whole is taken else taken
        return prepared(cropped(taken, self._crop), self._input_size, self._placing)

    def resize(self, size: FrameSize) -> None:
        """See `Opened.resize`."""
        self._input_size, self._placing = (size.height, size.width), size.placing

    def close(self) -> None:
        """Close the source."""
        self._capture.release()

    def _grab_fresh(self) -> bool:
        """Grab a frame. After a pause, skip the frames that have waited in a USB camera's buffers."""
        may_be_stale = time.monotonic() - self._grabbed_s > USB_BUFFERS * self._usb_period_s
        for _ in range(1 + USB_BUFFERS if may_be_stale else 1):
            began_s = time.monotonic()
            if not self._capture.grab():
                return False
            self._grabbed_s = time.monotonic()
            if self._grabbed_s - began_s > self._usb_period_s:
                break  # the driver had to wait for this frame, so it is fresh
        return True

    def _set_resolution(self, width: int, height: int) -> None:
        """Choose a USB camera's mode. Raises SourceLost, since another mode may crop the view of a calibration."""
        sides = cv2.CAP_PROP_FRAME_WIDTH, cv2.CAP_PROP_FRAME_HEIGHT
        # USB 2 carries large frames at their full rate only as MJPEG. A camera without it keeps its format.
        self._capture.set(cv2.CAP_PROP_FOURCC, SINGLE_THREADED)
        self._capture.set(sides[0], width)
        self._capture.set(sides[1], height)
        actual_size = [round(self._number(side)) for side in sides]
        if actual_size != [width, height]:
            self.close()
            raise SourceLost(
                f"it does not support the resolution {[width, height]}; write {actual_size}, or one that `v4l2-ctl "
                "--list-formats-ext` lists"
            )

    def _number(self, name: int) -> float:
        return float(self._capture.get(name))


class RepeatingSource(OpenCvSource):
    """An open source whose file begins again without a pause, unless it has been changed.

    The file is rewound and not opened anew, since FFmpeg takes seconds to prepare the colours of an HDR film.
    """

    def __init__(self, source: Source, width: int, height: int, **options: Any) -> None:
        self._source = source
        self._revision = self._read_revision()
        self._start_ms: float | None = None
        """The time stamp of the first frame, which shows whether rewinding has worked."""
        self._has_delivered = False
        super().__init__(source, width, height, **options)

    def grab(self) -> bool:
        """Wait for the next frame. Return False if the source has ended, or a file must be opened anew."""
        if super().grab():
            if self._start_ms is None:
                self._start_ms = self._number(cv2.CAP_PROP_POS_MSEC)
            return True
        return (
            self._has_delivered
            and self._revision is not None
            and self._revision == self._read_revision()
            and self._capture.set(cv2.CAP_PROP_POS_FRAMES, 0)
            and super().grab()
            and self._number(cv2.CAP_PROP_POS_MSEC) == self._start_ms
        )

    def picture(self) -> Picture | None:
        """Return the grabbed frame, RGB; None if it is damaged."""
        picture = super().picture()
        self._has_delivered |= picture is not None
        return picture

    def _read_revision(self) -> tuple[int, int, int] | None:
        """Return what changes when the file is saved or replaced; None if there is no file."""
        if self._source.kind is not SourceKind.FILE:
            return None
        try:
            status = Path(str(self._source.where)).stat()
        except OSError:
            return None
        return status.st_ino, status.st_ctime_ns, status.st_size


def open_capture(source: Source, threads: int) -> cv2.VideoCapture | PhotoCapture:
    """Open a source with a number of decoder threads. Raises SourceLost."""
    if source.kind is SourceKind.FILE:
        with contextlib.suppress(OSError):  # it is diagnosed below
            if photo := open_photo(Path(str(source.where)), PIXELS_MAX):
                return photo
    if source.kind is SourceKind.DEVICE:
        capture = cv2.VideoCapture(source.where, cv2.CAP_V4L2)
        capture.set(cv2.CAP_PROP_BUFFERSIZE, USB_BUFFERS)
    else:
        limits = [
            *(cv2.CAP_PROP_OPEN_TIMEOUT_MSEC, OPEN_MS),
            *(cv2.CAP_PROP_READ_TIMEOUT_MSEC, READ_MS),
            *(cv2.CAP_PROP_N_THREADS, threads),
        ]
        capture = cv2.VideoCapture(source.where, cv2.CAP_FFMPEG, limits)
        capture.set(
            cv2.CAP_PROP_ORIENTATION_AUTO, 1
        )  # OpenCV 4.11 does not turn a phone's film by default
    if not capture.isOpened():
        raise SourceLost(_diagnose_open_failure(source))
    return capture


def _diagnose_open_failure(source: Source) -> str:
    """Diagnose why a source cannot be opened, and return the error text."""
    try:
        if source.kind is SourceKind.ADDRESS:
            parts = urlsplit(source.shown)
            endpoint = parts.hostname, parts.port or PORTS[parts.scheme]
            socket.create_connection(endpoint, CONNECT_S).close()
        else:
            Path(source.shown).open("rb").close()
    except OSError as error:
        return f"it cannot be opened: {error.strerror or error}"
    if source.kind is SourceKind.ADDRESS:
        return "it cannot be opened: the host responds, but sends no video; check the path, user name and password"
    if source.kind is SourceKind.DEVICE:
        return "it cannot be opened: another program is using it, or it delivers no frames"
    return "it is incomplete, or not a video that OpenCV can read; an MP4 file is unreadable until it is finished"


def _threads(pixels_per_s: float, cameras: int) -> int:
    """Return the number of decoder threads for a stream, within its share of the CPU."""
    quota = min(len(os.sched_getaffinity(0)), THREADS_MAX) // cameras
    return max(1, min(quota, math.ceil(pixels_per_s / THREAD_PIXELS_PER_S)))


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
    else:
        resized = _scaled(picture, size, is_smooth=placing is ImageFit.STRETCHED)
    return cast("Picture", cv2.cvtColor(resized, cv2.COLOR_BGR2RGB))


def shrunk(picture: Picture, side_max: int) -> Picture:
    """Return an image with at most `side_max` pixels on each side: the image itself if it is small enough."""
    height, width = picture.shape[:2]
    if max(height, width) <= side_max:
        return picture
    size = fitted((height, width), (side_max, side_max), ImageFit.CENTRED)
    return _scaled(picture, size, is_smooth=True)


def _scaled(picture: Picture, size: tuple[int, int], *, is_smooth: bool) -> Picture:
    """Resize an image. With `is_smooth`, each pixel of a much smaller image is a mean of 16.

    INTER_AREA would average all pixels, but it is fast only when it halves: from 1080p it takes 11 ms instead of 2.
    """
    height, width = size
    if is_smooth and (picture.shape[0] > 2 * height or picture.shape[1] > 2 * width):
        double = cv2.resize(picture, (2 * width, 2 * height))
        return cast("Picture", cv2.resize(double, (width, height), interpolation=cv2.INTER_AREA))
    return cast("Picture", cv2.resize(picture, (width, height)))
