"""`flockmq model detect`: runs object detection on a photo, with a camera's settings."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import count_of, print_json, print_line, printable
from flockmq.features.cameras.capture.libraries import OPENCV
from flockmq.features.cameras.options import read_camera_options
from flockmq_agent.contract.errors import ConfigError, SensorError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.short_forms import is_camera

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.features.cameras.options import Options
    from flockmq.features.cameras.photo_check import PhotoResult
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.sensors import SensorConfig

CAMERA: Final = "flockmq.features.cameras.sensor:make"


def detect(
    photo: Path, config: Path, name: str | None, out: Path | None, *, as_json: bool = False
) -> None:
    """Print the objects that the camera `name` detects in a photo, and write an annotated copy to `out`.

    Raises:
        AgentError: The camera, its settings or the photo cannot be used.
    """
    camera = _camera(load(config), config, name)
    options = read_camera_options(camera.options)
    if not options.model:
        raise ConfigError(
            f"this camera asks other devices for {options.detector}; to try a detector here, set `model` to its file "
            "in the camera's options"
        )
    try:
        from flockmq.features.cameras import photo_check  # noqa: PLC0415 - OpenCV is optional
    except ImportError as error:
        raise SensorError(f"this needs OpenCV: {error}; {OPENCV.how_to_install()}") from None
    image = photo_check.read_photo(photo, options.rotate)
    with waiting("running the model"):
        result = asyncio.run(photo_check.find_objects(options, image))
    if out is not None:
        photo_check.write_photo(photo_check.draw(image, options, result), out)
    if as_json:
        print_json(_report(result))
        return
    _print(result, options)
    if out is not None:
        print_line(f"created {out}")


def _camera(config: Config, path: Path, name: str | None) -> SensorConfig:
    """Return the settings of a camera. Raises ConfigError."""
    cameras = {sensor.name: sensor for sensor in config.sensors if is_camera(sensor)}
    if not cameras:
        raise ConfigError(f'{path} has no camera; add a [sensor] with factory = "{CAMERA}"')
    names = ", ".join(cameras)
    if name is None and len(cameras) > 1:
        raise ConfigError(f"{path} has several cameras; choose one with --sensor: {names}")
    if name is not None and name not in cameras:
        raise ConfigError(
            f"{path} has no camera {name}; its cameras: {names or 'one without a name'}"
        )
    return next(iter(cameras.values())) if name is None else cameras[name]


def _print(result: PhotoResult, options: Options) -> None:
    print_line(
        f"{options.model} ({options.format}), input size {result.width} x {result.height}: {result.ms:.0f} ms"
    )
    for (kind, score, (top, left, bottom, right)), zones in result.objects:
        inside = f"  in {', '.join(zones)}" if zones else ""
        print_line(
            f"{printable(kind):16} {score:.2f}  x {left:.2f} to {right:.2f}, y {top:.2f} to {bottom:.2f}{inside}"
        )
    number = len(result.objects)
    if number:
        print_line(f"{count_of(number, 'object')} with a score of at least {options.score_min:g}")
    else:
        print_line(
            f"no object has a score of at least {options.score_min:g}; lower score_min, and check format and kinds"
        )


def _report(result: PhotoResult) -> dict[str, Any]:
    return {
        "width": result.width,
        "height": result.height,
        "ms": round(result.ms, 3),
        "objects": [
            {
                "kind": kind,
                "score": round(score, 4),
                "box": [round(fraction, 6) for fraction in (left, top, right, bottom)],
                "zones": zones,
            }
            for (kind, score, (top, left, bottom, right)), zones in result.objects
        ],
    }
