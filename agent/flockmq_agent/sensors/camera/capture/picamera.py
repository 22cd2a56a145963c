"""Reads pictures from a Raspberry Pi's camera module with picamera2. Only imported if such a camera is configured.

picamera2 and the libcamera below it belong to Raspberry Pi OS and are not on PyPI as a whole, so the environment needs
access to the system's packages. The camera itself scales the pictures, and shows its whole field of view in them.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final, cast

import numpy as np

os.environ.setdefault("LIBCAMERA_LOG_LEVELS", "*:WARN")  # libcamera reads it once, at its import

from picamera2 import Picamera2

from flockmq_agent.sensors.camera.capture.reader import SourceLost
from flockmq_agent.sensors.camera.detection.formats import Placing
from flockmq_agent.sensors.camera.detection.letterbox import fitted

if TYPE_CHECKING:
    from flockmq_agent.sensors.camera.capture.reader import Picture
    from flockmq_agent.sensors.camera.capture.source import Source

__all__ = ["PiCameraSource"]

SILENT_S: Final = 5.0
"""A camera without a picture for this time is opened again; as for streams (`opencv.py`)."""
RGB: Final = "BGR888"
"""libcamera names the bytes from the last to the first."""


class PiCameraSource:
    """An open camera module.

    Args:
        source: What to read; `where` is the camera's number.
        width: Width of the returned pictures.
        height: Height of the returned pictures.
        placing: How they fill this size; one side is shorter if they stay undistorted.

    Raises:
        SourceLost: It cannot be opened.
    """

    def __init__(
        self, source: Source, width: int, height: int, *, placing: Placing = Placing.STRETCHED
    ) -> None:
        self.period_s = 0.0
        self.aspect = 1.0
        self.whole: Picture | None = None
        self._shape = (height, width, 3)
        self._placing = placing
        self._request: Any = None
        connected = len(Picamera2.global_camera_info())
        if int(source.where) >= connected:
            raise SourceLost(f"it is not connected; cameras found: {connected}")
        try:
            self._camera = _Camera(int(source.where))
            try:
                self._start(width, height)
            except BaseException:
                self.close()
                raise
        except (RuntimeError, ValueError, OSError) as error:
            raise SourceLost(f"it cannot be opened: {error.__cause__ or error}") from None

    def _start(self, width: int, height: int) -> None:
        camera = self._camera
        # At half its resolution a sensor reads all of its pixels, but at less, many read only those in the middle.
        whole_width, whole_height = camera.sensor_resolution
        self.aspect = whole_width / whole_height
        height, width = fitted((whole_height, whole_width), (height, width), self._placing)
        self._shape = (height, width, 3)
        size = (width + width % 2, height + height % 2)  # picamera2 accepts only even numbers
        main = {"format": RGB, "size": size, "preserve_ar": False}
        raw = {"size": (whole_width // 4 * 2, whole_height // 4 * 2)}
        camera.configure(camera.create_preview_configuration(main=main, raw=raw))
        given = camera.camera_configuration()["main"]["format"]
        if given != RGB:
            raise RuntimeError(
                f"its pictures are {given}, as of a USB camera; write its number as source"
            )
        if "ScalerCrop" in camera.camera_controls:
            _, whole, _ = camera.camera_controls["ScalerCrop"]
            camera.set_controls({"ScalerCrop": whole})
        camera.start()

    def grab(self) -> bool:
        """Wait for the next picture. Return False if there is none for SILENT_S."""
        self._release()
        try:
            self._request = self._camera.capture_request(wait=SILENT_S)
        except TimeoutError:
            return False
        return True

    def picture(self) -> Picture:
        """Return the grabbed picture, RGB."""
        picture = cast("Picture", self._request.make_array("main"))
        if picture.shape == self._shape:
            return picture
        # The camera may round the size to what its hardware can do.
        rows, columns = (
            np.arange(wanted) * given // wanted
            for wanted, given in zip(self._shape[:2], picture.shape[:2], strict=True)
        )
        resized: Picture = picture[rows[:, None], columns]
        return resized

    def close(self) -> None:
        """Close the camera."""
        self._release()
        self._camera.cancel_all_and_flush()  # a request without an answer
        self._camera.close()

    def _release(self) -> None:
        """Give the picture's buffer back to the camera, which has four."""
        if self._request is not None:
            self._request.release()
            self._request = None


class _Camera(Picamera2):  # type: ignore[misc]  # it has no types
    """A camera that closes its files if it cannot be opened.

    picamera2 leaves a pipe open, of which a device that tries again for hours would have too many.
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
