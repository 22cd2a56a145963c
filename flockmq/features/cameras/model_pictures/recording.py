"""Publishes the frames that a model gets from a camera, while `flockmq messages record --pictures` asks for them.

The request, the frames and the camera's state all need the right to publish below `local/`, so a viewer neither turns
them on nor sees them. Each frame carries the time at which it was taken.

By default, frames are PNG files without compression. That loses no pixel, and is quick enough for the event loop. JPEG
is encoded in a thread.
"""

from __future__ import annotations

import asyncio
import time
import zlib
from collections import deque
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

from flockmq_agent.contract.recording import (
    CAMERA_TOPIC,
    JPEG_TOPIC,
    PICTURE_TOPIC,
    PIXELS_MAX,
    RECORD_TOPIC,
    CameraState,
    PictureRequest,
)
from flockmq_agent.engine.tensors.picture_files import PNG_RGB, png_file

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered

JPEG_QUALITY: Final = 75
"""libjpeg's default. In a video of a room, pixels then differ by 3 of 255 on average (measured at 160 x 120)."""
ENCODE_AFTER_S: Final = 0.01
"""How long a frame waits before it is encoded, so that the model gets the event loop and the CPU first."""
WAITING_MAX: Final = 16
"""The frames that may wait for the encoder: half a second at 30 a second. Beyond this, the oldest is dropped."""
_MS: Final = 1_000_000
_NO_OPENCV: Final = (
    "the device needs OpenCV for --jpeg; install flockmq[camera] there, or record without --jpeg"
)
_TOO_SLOW: Final = (
    "the device encodes JPEG too slowly; lower frames_per_s, or record without --jpeg"
)


class PictureRecording:
    """The requests for a model's frames, and the answers to them.

    Args:
        node: The device's node.
        camera_state: Returns the state of the camera.
    """

    def __init__(self, node: BrokerNode, camera_state: Callable[[], CameraState]) -> None:
        self._node, self._camera_state = node, camera_state
        self._size: tuple[int, int] | None = None
        self._requested: set[str] = set()
        """The topics of the formats that recorders have asked for."""
        self._reported, self._reported_ns = CameraState(), 0
        self._waiting: deque[tuple[Array, int]] = deque(maxlen=WAITING_MAX)
        """The frames for the encoder, each with the time at which it was taken."""
        self._has_work = asyncio.Event()
        self._opencv: Any = None
        self._jpeg_problem = ""
        node.subscribe(self._on_requests, prefixes=(RECORD_TOPIC,), waits_for_disk=False)

    @property
    def size(self) -> tuple[int, int] | None:
        """The height and the width that a recorder asks for now; None if none does."""
        return self._size if self._is_requested() else None

    def publish(self, picture: Array | None, captured_ns: int) -> None:
        """Publish an RGB frame if it is requested. Call this also for an unusable frame, with None."""
        if not self._is_requested():
            return
        if (state := self._state()) != self._reported:
            self._report(state, captured_ns)
        if picture is None or picture.size > 3 * PIXELS_MAX:
            return
        if PICTURE_TOPIC in self._requested:
            self._send(PICTURE_TOPIC, _as_png(picture), captured_ns)
        if JPEG_TOPIC in self._requested and self._opencv is not None:
            if len(self._waiting) == WAITING_MAX:
                self._jpeg_problem = _TOO_SLOW
            self._waiting.append((picture, captured_ns))
            self._has_work.set()

    async def encode(self) -> None:
        """Encode and publish the JPEG frames, until cancelled."""
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            try:
                self._opencv = self._opencv or await asyncio.to_thread(import_module, "cv2")
            except (ImportError, ValueError):  # ValueError: built for another numpy
                self._jpeg_problem = _NO_OPENCV
                continue
            await asyncio.sleep(ENCODE_AFTER_S)
            while self._waiting:
                picture, captured_ns = self._waiting.popleft()
                self._send(JPEG_TOPIC, await asyncio.to_thread(self._as_jpeg, picture), captured_ns)
            self._jpeg_problem = ""

    def _is_requested(self) -> bool:
        """Drop the requests whose recorders have gone, and return whether any is left."""
        self._requested = set(filter(self._node.count_confidential_clients, self._requested))
        return bool(self._requested)

    def _is_shared(self) -> bool:
        return sum(map(self._node.count_confidential_clients, (PICTURE_TOPIC, JPEG_TOPIC))) > 1

    def _on_requests(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.topic == RECORD_TOPIC and not message.rebuild:
                with suppress(msgspec.DecodeError):
                    self._take(msgspec.json.decode(message.payload, type=PictureRequest))

    def _take(self, request: PictureRequest) -> None:
        if not (self.size and self._is_shared()):
            self._size = request.size and (request.size[1], request.size[0])
        self._requested.add(JPEG_TOPIC if request.jpeg else PICTURE_TOPIC)
        if request.jpeg and self._opencv is None:
            self._has_work.set()
        self._report(self._state(), time.monotonic_ns())

    def _state(self) -> CameraState:
        state = self._camera_state()
        size, problem = state.version_size or self._size, state.problem
        if size is None:
            problem = "add --size WIDTH HEIGHT if no version runs"
        elif size[0] * size[1] > PIXELS_MAX:
            problem = f"the model takes more than the {PIXELS_MAX:,} pixels that can be recorded"
        shared_size = (self._size[1], self._size[0]) if self._size and self._is_shared() else None
        return msgspec.structs.replace(
            state, problem=problem, shared_size=shared_size, jpeg_problem=self._jpeg_problem
        )

    def _report(self, state: CameraState, at_ns: int) -> None:
        """Send the state with a time just before `at_ns`, but after the last report's, since recorders sort by time."""
        self._reported, self._reported_ns = state, max(at_ns - _MS, self._reported_ns + _MS)
        self._send(CAMERA_TOPIC, msgspec.json.encode(state), self._reported_ns)

    def _send(self, topic: str, payload: bytes, at_ns: int) -> None:
        self._node.send_confidential(topic, payload, time.monotonic_ns() - at_ns)

    def _as_jpeg(self, picture: Array) -> bytes:
        cv2 = self._opencv
        pixels = cv2.cvtColor(picture, cv2.COLOR_RGB2BGR)
        return bytes(cv2.imencode(".jpg", pixels, [cv2.IMWRITE_JPEG_QUALITY, JPEG_QUALITY])[1])


def _as_png(picture: Array) -> bytes:
    """Encode a picture without OpenCV, which a Pi's camera module does not need."""
    height, width = picture.shape[:2]
    rows = np.pad(picture.reshape(height, -1), ((0, 0), (1, 0)))  # each begins with the filter 0
    return png_file(width, height, PNG_RGB, zlib.compress(rows.tobytes(), 0))
