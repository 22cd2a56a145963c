"""Opens a camera as its keys say, in the same way for a detector and for a model's input."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from flockmq.features.cameras.capture.rotation import RotatedSource, crop_before_rotation
from flockmq.features.cameras.capture.source import SourceKind, own_source, source_of
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.config.pretending import is_pretending

if TYPE_CHECKING:
    from flockmq.features.cameras.capture.libraries import Open
    from flockmq.features.cameras.capture.source import Source
    from flockmq_agent.core.config.tables.camera_keys import CameraKeys
    from flockmq_agent.core.config.tables.inputs import Crop


def checked_source(where: int | str, film: str, keys: CameraKeys, device: str) -> int | str:
    """Return what a device reads for a camera. Raises SensorError, also if the keys do not suit that source."""
    where = own_source(where, film, device)
    plays_film = film and is_pretending()
    if keys.resolution and not plays_film and source_of(where).kind is not SourceKind.DEVICE:
        raise SensorError("resolution in [sensor] is only for USB cameras; remove it")
    return where


def camera_opener(
    open_source: Open,
    source: Source,
    keys: CameraKeys,
    *,
    crop: Crop | None = None,
    cameras: int = 1,
    **options: Any,
) -> Open:
    """Return the function that opens a camera, given the width and height of the model's input.

    Args:
        open_source: The library's function that opens this kind of source.
        source: The source to read.
        keys: The camera's keys.
        crop: The region of the turned image that the model gets.
        cameras: The number of cameras that share the CPU, including this one.
        options: Further arguments for `open_source`.
    """
    if crop is not None:
        options["crop"] = crop_before_rotation(crop, keys.rotate)
    if source.kind is not SourceKind.PI_CAMERA:
        options["cameras"] = cameras
    if source.kind is SourceKind.DEVICE:
        options["resolution"] = keys.resolution
    opener = partial(open_source, source, **options)
    return partial(RotatedSource, opener, keys.rotate) if keys.rotate else opener
