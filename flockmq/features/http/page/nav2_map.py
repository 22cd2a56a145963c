"""Reads a map of Nav2's map server as a floor plan: a YAML file that places a PGM or PNG image."""

from __future__ import annotations

import math
import re
import zlib
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import yaml

from flockmq_agent.engine.tensors.picture_files import (
    PNG_GREY,
    PNG_SIGNATURE,
    png_file,
    png_size,
)
from flockmq_broker.api.mqtt import MIB

if TYPE_CHECKING:
    from pathlib import Path

IMAGE_BYTES_MAX: Final = 32 * MIB
"""A PGM of 290 by 290 m at Nav2's usual 5 cm."""
_PGM: Final = re.compile(rb"P5" + rb"(?:\s|#[^\n]*\n)++([1-9]\d{0,5})" * 3 + rb"\s")


class _Map(msgspec.Struct):
    image: str
    resolution: Annotated[float, msgspec.Meta(gt=0, le=1_000)]
    origin: tuple[float, float, float]
    negate: bool = False


def read_map(text: bytes, folder: Path) -> tuple[bytes, tuple[float, float, float, float]]:
    """Return a map's image as PNG, and its left, bottom, right and top edge in metres.

    Raises:
        ValueError: The map is unusable. The message continues a sentence about the YAML file.
    """
    try:
        nav2_map = msgspec.convert(yaml.safe_load(text), _Map, strict=False)
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        raise ValueError(f"is not a valid Nav2 map: {' '.join(str(error).split()):.120}") from None
    left, bottom, yaw = nav2_map.origin
    if yaw or not math.isfinite(left + bottom):
        raise ValueError("needs a finite origin with the yaw 0, since a plan cannot be rotated")
    try:
        with (folder / nav2_map.image).open("rb") as file:
            image = file.read(IMAGE_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(
            f"refers to {nav2_map.image}, which cannot be read: {error.strerror}"
        ) from None
    if len(image) > IMAGE_BYTES_MAX:
        raise ValueError(f"refers to {nav2_map.image}, which has over {IMAGE_BYTES_MAX // MIB} MiB")
    png = image if image.startswith(PNG_SIGNATURE) else _png_of(image, negate=nav2_map.negate)
    if (size := png_size(png)) is None:
        raise ValueError(
            f"refers to {nav2_map.image}, which is neither a PNG nor a complete 8-bit binary PGM"
        )
    width, height = size
    return png, (
        left,
        bottom,
        left + width * nav2_map.resolution,
        bottom + height * nav2_map.resolution,
    )


def _png_of(pgm: bytes, *, negate: bool) -> bytes:
    """Convert a PGM, which browsers cannot show; return nothing if it is unusable."""
    if not (header := _PGM.match(pgm)):
        return b""
    width, height, white = map(int, header.groups())
    end = header.end() + width * height
    if white > 255 or len(pgm) < end:
        return b""
    shades = bytes(abs(255 * negate - min(shade * 255 // white, 255)) for shade in range(256))
    packer = zlib.compressobj(1)
    rows = (
        b"\0" + pgm[at : at + width].translate(shades) for at in range(header.end(), end, width)
    )
    return png_file(width, height, PNG_GREY, b"".join(map(packer.compress, rows)) + packer.flush())
