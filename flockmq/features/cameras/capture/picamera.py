"""Reads frames from a Raspberry Pi's camera module with picamera2. Only imported if such a camera is configured.

picamera2 and the underlying libcamera belong to Raspberry Pi OS and are not fully on PyPI, so the environment needs
access to the system's packages. Frames show the camera's whole field of view. The camera itself scales them for the
model, unless something needs the whole frame: its second, smaller stream has no RGB before the Pi 5.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

import numpy as np

os.environ.setdefault("LIBCAMERA_LOG_LEVELS", "*:WARN")  # libcamera reads it once, at its import

from picamera2 import Picamera2

from flockmq.features.cameras.capture.crop import cropped, region_of
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.scaling import region_at_size
from flockmq.features.cameras.detection.letterbox import fitted
from flockmq.features.cameras.frames import ImageFit
from flockmq_agent.engine.tensors.picture_tensor import resized

if TYPE_CHECKING:
    from flockmq.features.cameras.capture.source import Source
    from flockmq.features.cameras.frames import FrameSize, Picture
    from flockmq_agent.core.config.tables.inputs import Crop

SILENT_S: Final = 5.0
"""Read time-out after which the camera is reopened. A module delivers many frames a second, also in the dark."""
RGB: Final = "BGR888"
"""The pixel format for RGB: libcamera names the bytes in reverse order."""
TOO_OLD: Final = (
    "it needs picamera2 0.3.23 or newer; run `sudo apt update && sudo apt install python3-picamera2`, and restart the "
    "device"
)
"""Earlier versions refuse `preserve_ar`. `deploy/pi/install` checks for the same version."""


class PiCameraSource:
    """An open camera module.

    Args:
        source: The source to read; `where` is the camera's number.
        width: Width of the returned frames.
        height: Height of the returned frames.
        placing: How frames are fitted to this size; one side is shorter if they stay undistorted.
        whole_side: Pixels on the longer side of `whole`, unless the sensor has fewer or `crop` needs more; 0: it is
            not wanted.
        crop: The region that the returned frames show; `whole` is not cropped.

    Raises:
        SourceLost: The camera cannot be opened.
    """

    def __init__(
        self,
        source: Source,
        width: int,
        height: int,
        *,
        placing: ImageFit = ImageFit.STRETCHED,
        whole_side: int = 0,
        crop: Crop | None = None,
    ) -> None:
        self.period_s = 0.0
        self.aspect = 1.0
        self.whole: Picture | None = None
        self.stamp_ns: int | None = None
        self._input_size = (height, width)
        self._placing = placing
        self._whole_side = whole_side
        self._crop = crop
        self._request: Any = None
        connected = len(Picamera2.global_camera_info())
        if int(source.where) >= connected:
            raise SourceLost(f"it is not connected; cameras found: {connected}")
        try:
            self._camera = _Camera(int(source.where))
            try:
                self._start()
            except BaseException:
                self._camera.close()
                raise
        except (RuntimeError, ValueError, OSError) as error:
            raise SourceLost(f"it cannot be opened: {error.__cause__ or error}") from None

    def _start(self) -> None:
        camera = self._camera
        # At half resolution an image sensor still reads all its pixels; below that, many crop to the centre.
        sensor_width, sensor_height = camera.sensor_resolution
        self.aspect = sensor_width / sensor_height
        self._size = fitted((sensor_height, sensor_width), self._input_size, self._placing)
        half = sensor_height // 4 * 2, sensor_width // 4 * 2
        height, width = self._stream_size(half)
        size = (width + width % 2, height + height % 2)  # picamera2 accepts only even numbers
        main = {"format": RGB, "size": size, "preserve_ar": False}
        raw = {"size": half[::-1]}
        try:
            configuration = camera.create_preview_configuration(main=main, raw=raw)
        except ValueError as error:
            if "preserve_ar" in str(error):
                raise SourceLost(TOO_OLD) from None
            raise
        camera.configure(configuration)
        pixel_format = camera.camera_configuration()["main"]["format"]
        if pixel_format != RGB:
            raise RuntimeError(
                f"its frames are {pixel_format}, as from a USB camera; write its number instead of picamera"
            )
        if "ScalerCrop" in camera.camera_controls:
            _, whole, _ = camera.camera_controls["ScalerCrop"]
            camera.set_controls({"ScalerCrop": whole})
        camera.start()

    def _stream_size(self, most: tuple[int, int]) -> tuple[int, int]:
        """Return the height and the width that the camera is to deliver, given the most that its sensor has."""
        height, width = self._size
        if self._crop is not None:  # the region gets the pixels
            left, top, right, bottom = region_of(self._crop, self.aspect)
            height = min(round(height / (bottom - top)), most[0])
            width = min(round(width / (right - left)), most[1])
        if not self._whole_side:
            return height, width
        scale = min(1.0, max(self._whole_side / max(most), height / most[0], width / most[1]))
        return round(scale * most[0]), round(scale * most[1])

    def grab(self) -> bool:
        """Wait for the next frame. Return False if there is none for SILENT_S."""
        self._release()
        try:
            self._request = self._camera.capture_request(wait=SILENT_S)
        except TimeoutError:
            return False
        return True

    def picture(self) -> Picture:
        """Return the grabbed frame, RGB."""
        frame: Picture = self._request.make_array("main")
        if not self._whole_side:
            # The camera may round the size to what its hardware can do.
            return resized(cropped(frame, self._crop, self.aspect), self._size)
        self.whole = frame[..., ::-1]
        # OpenCV would copy all of that reversed view, so the colours are swapped after the frame has shrunk.
        swapped = region_at_size(frame, self._input_size, self._crop, self._placing)
        return np.ascontiguousarray(swapped[..., ::-1])

    def resize(self, size: FrameSize) -> None:
        """See `Opened.resize`. The camera scales the frames itself, so it pauses for a few of them."""
        wanted = (size.height, size.width), size.placing
        if wanted != (self._input_size, self._placing):
            self._input_size, self._placing = wanted
            self._release()
            self._camera.stop()
            self._start()

    def close(self) -> None:
        """Close the camera."""
        self._release()
        self._camera.cancel_all_and_flush()  # a request may still be pending
        self._camera.close()

    def _release(self) -> None:
        """Return the frame's buffer to the camera, which has only four."""
        if self._request is not None:
            self._request.release()
            self._request = None


class _Camera(Picamera2):  # type: ignore[misc]  # it has no types
    """A camera that closes its file descriptors if it cannot be opened.

    picamera2 leaks a pipe in that case, so a device that retries for hours would run out of descriptors.
    """

    def __init__(self, number: int) -> None:
        try:
            super().__init__(number)
        except BaseException:
            if self.is_open:
                self.close()
            else:
                self.notifymeread.close()
                os.close(self.notifyme_w)
            raise
