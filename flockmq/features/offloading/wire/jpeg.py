"""Wire format of pictures: JPEG, which has a tenth of a tensor's bytes.

The codec is OpenCV's. That library is optional and takes 40 MB, so it is imported only by a device that sends pictures
or shares a model of pictures. Devices without it exchange tensors.
"""

from __future__ import annotations

import importlib
import struct
from functools import cache
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from flockmq.features.offloading.wire.tensors import InvalidTensorError
from flockmq_agent.engine.tensors.picture_files import declared_pixels

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array


@cache
def _opencv() -> Any:
    try:
        return importlib.import_module("cv2")
    except (ImportError, ValueError):  # ValueError: built for another numpy
        return None


def load_codec() -> bool:
    """Return whether this device can encode and decode JPEG. The first call may take seconds, so use a thread."""
    return _opencv() is not None


def encode_jpeg(picture: Array, quality: int) -> bytes:
    """Encode an RGB picture."""
    cv2 = _opencv()
    pixels = cv2.cvtColor(picture, cv2.COLOR_RGB2BGR)
    return bytes(cv2.imencode(".jpg", pixels, [cv2.IMWRITE_JPEG_QUALITY, quality])[1])


def decode_jpeg(data: bytes, size: tuple[int, int]) -> Array:
    """Decode a picture to RGB.

    Raises:
        InvalidTensorError: The bytes are no picture of this height and width.
    """
    cv2, (height, width) = _opencv(), size
    try:
        fits = declared_pixels(data) == height * width
        picture = cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR) if fits else None
    except (ValueError, struct.error, cv2.error):
        picture = None
    if picture is None or picture.shape[:2] != size:
        raise InvalidTensorError(f"the input is not a JPEG image of {width} x {height} pixels")
    return cast("Array", cv2.cvtColor(picture, cv2.COLOR_BGR2RGB))
