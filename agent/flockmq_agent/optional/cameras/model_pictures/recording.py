"""Publishes the pictures that a model gets from a camera, while `flockmq messages record --pictures` asks for them.

Both the request and the pictures need the right to publish below `local/`, so a viewer neither turns them on nor sees
them. They are PNG files without compression. That loses no pixel, and is quick enough for the event loop, so that each
picture keeps its place among the readings.
"""

from __future__ import annotations

import time
import zlib
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
import numpy as np

from flockmq_agent.contract.recording import (
    PICTURE_TOPIC,
    PIXELS_MAX,
    RECORD_TOPIC,
    REQUEST_S,
    PictureRequest,
)
from flockmq_agent.inference.engine.tensors.picture_files import PNG_RGB, png_file

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered


class PictureRecording:
    """The requests for a model's pictures, and the answers to them."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._size: tuple[int, int] | None = None
        self._until_s = 0.0
        node.subscribe(self._on_requests, prefixes=(RECORD_TOPIC,), waits_for_disk=False)

    @property
    def size(self) -> tuple[int, int] | None:
        """The height and the width that a recorder asks for now; None if none does."""
        return self._size if time.monotonic() < self._until_s else None

    def publish(self, picture: Array | None) -> None:
        """Publish an RGB picture if it is requested, and fits into a message."""
        is_requested = time.monotonic() < self._until_s
        if is_requested and picture is not None and picture.size <= 3 * PIXELS_MAX:
            self._node.send_confidential(PICTURE_TOPIC, _as_png(picture))

    def _on_requests(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.topic == RECORD_TOPIC and not message.rebuild:
                with suppress(msgspec.DecodeError):
                    size = msgspec.json.decode(message.payload, type=PictureRequest).size
                    self._size = size and (size[1], size[0])
                    self._until_s = time.monotonic() + REQUEST_S


def _as_png(picture: Array) -> bytes:
    """Encode a picture without OpenCV, which a Pi's camera module does not need."""
    height, width = picture.shape[:2]
    rows = np.pad(picture.reshape(height, -1), ((0, 0), (1, 0)))  # each begins with the filter 0
    return png_file(width, height, PNG_RGB, zlib.compress(rows.tobytes(), 0))
