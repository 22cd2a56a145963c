"""Reads a lens from a calibration file of OpenCV or ROS: YAML, JSON or XML.

Their radial models are converted to ours. Tangential terms, which move a point by a pixel or two, are left out.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np
import yaml

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.images import Intrinsics
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import read_text

if TYPE_CHECKING:
    from flockmq.features.cameras.geometry.camera import Array

BYTES_MAX: Final = 1_000_000
"""Maximum size of a file. OpenCV's may list the corners of every photo, in about 100 KB."""
_FISHEYES: Final = ("equidistant", "fisheye")
_PINHOLES: Final = ("plumb_bob", "rational_polynomial")


def read_lens(path: str, rotate: int) -> Intrinsics:
    """Return the lens in a file, for frames that are turned clockwise by `rotate` degrees. Raises SensorError."""
    try:
        lens = _lens_of(_fields(read_text(Path(path), "lens", bytes_max=BYTES_MAX)))
    except OSError as error:
        raise SensorError(f"lens {path} cannot be read: {error.strerror}") from None
    except TextFileError as error:
        raise SensorError(str(error)) from None
    except (ValueError, TypeError, yaml.YAMLError, RecursionError) as error:
        why = str(error).partition("\n")[0]
        remedy = "" if "; " in why else "; use a calibration file from OpenCV or ROS"
        raise SensorError(
            f"lens in [sensor]: {path} cannot be used: {why}{remedy}, see docs/reference/keys.md#camera"
        ) from None
    for _ in range(rotate // 90):
        lens = Intrinsics(lens.focal[::-1], (1 - lens.centre[1], lens.centre[0]), lens.bend)
    return lens


def _fields(text: str) -> dict[str, Any]:
    """Return a file's values by their names, in lower case and without underscores."""
    if text.lstrip().startswith("<"):
        text = re.sub(r"<(rows|cols|dt)>[^<]*</\1>|</?data>", "", text)
        entries = {
            name: value.split() for name, value in re.findall(r"<(\w+)[^<>]*>([^<]*)</\1>", text)
        }
    else:
        # OpenCV's first line is no YAML. The base loader ignores its tags, and gives only texts.
        entries = next(
            yaml.load_all(re.sub(r"^%YAML.*", "", text).expandtabs(), yaml.BaseLoader), {}
        )
    if not isinstance(entries, dict):
        raise TypeError("it has no named values")
    return {name.lower().replace("_", ""): value for name, value in entries.items()}


def _numbers(fields: dict[str, Any], counts: tuple[int, ...], *names: str) -> Array:
    for name in names:
        if (value := fields.get(name.replace("_", ""))) is not None:
            numbers = np.array(
                value.get("data") if isinstance(value, dict) else value, np.float64
            ).ravel()
            if len(numbers) not in counts or not (abs(numbers) < 1e9).all():
                raise ValueError(f"{name} is not {' or '.join(map(str, counts))} finite numbers")
            return numbers
    raise ValueError(f"it is missing {names[0]}")


def _lens_of(fields: dict[str, Any]) -> Intrinsics:
    matrix = _numbers(fields, (9,), "camera_matrix", "k", "mtx")
    if fields.keys() & {"cameraresolution", "imagesize"}:
        size = _numbers(fields, (2,), "camera_resolution", "image_size")
    elif not fields.keys() & {"imagewidth", "width"}:
        raise ValueError(
            "it does not specify the image size; add image_width and image_height to it, in pixels"
        )
    else:
        size = np.concatenate(
            [_numbers(fields, (1,), f"image_{side}", side) for side in ("width", "height")]
        )
    focal, centre = matrix[[0, 4]], matrix[[2, 5]]
    if min(*focal, *centre, *(size - centre)) <= 0:
        raise ValueError("camera_matrix is empty, or is not for an image of this size")
    model = "".join(fields.get("distortionmodel", _PINHOLES[0]))
    if model not in _FISHEYES + _PINHOLES:
        raise ValueError(f"distortion_model is not one of {', '.join(_PINHOLES + _FISHEYES)}")
    terms = _numbers(
        fields,
        (0, 4, 5, 8, 12, 14),
        "distortion_coefficients",
        "dist_coeffs",
        "dist_coeff",
        "dist",
        "d",
    )
    if len(terms) == 4 and not fields.keys() & {"distortionmodel", "fisheyemodel"}:
        raise ValueError("four coefficients need a distortion_model, equidistant or plumb_bob")
    is_fisheye = model in _FISHEYES or "".join(fields.get("fisheyemodel", "")).lower() in {
        "1",
        "true",
        "yes",
    }
    corner = np.hypot(*(np.maximum(centre, size - centre) / focal))
    bend = _bend(np.r_[terms, np.zeros(8)], corner, is_fisheye=is_fisheye)
    lens = {"focal": focal / size, "centre": (centre + 0.5) / size, "bend": bend}
    return msgspec.convert(
        {key: numbers.round(6).tolist() for key, numbers in lens.items()}, Intrinsics
    )


def _bend(k: Array, corner: float, *, is_fisheye: bool) -> Array:
    """Return `Intrinsics.bend` for OpenCV's coefficients, out to the image's corner or to where they fold back."""
    angles = np.linspace(1e-3, 1.7 if is_fisheye else 1.45, 1_000)
    if is_fisheye:
        radii = angles * np.polyval([*k[3::-1], 1], angles**2)
    else:
        flat = np.tan(angles)
        radii = (
            flat * np.polyval([*k[[4, 1, 0]], 1], flat**2) / np.polyval([*k[7:4:-1], 1], flat**2)
        )
    used = np.logical_and.accumulate((radii <= corner) & (np.gradient(radii, angles) > 0.4))
    radii, angles = radii[used], angles[used]
    if radii.max(initial=0) < corner / 3:
        raise ValueError(
            "distortion_coefficients are implausible, since they fold the image onto itself"
        )
    powers = radii[:, None] ** (2, 4, 6)
    return np.asarray(np.linalg.lstsq(powers, radii / np.tan(angles) - 1, 1e-4)[0], np.float64)
