"""Imports the library that opens a kind of source."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.optional.cameras.capture.source import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.optional.cameras.capture.reader import Opened

    Open = Callable[..., Opened]


class _Library(NamedTuple):
    """A library that opens some kinds of source. It is imported only if needed, since it takes tens of MB."""

    name: str
    module: str
    opener: str
    if_missing: str
    if_broken: str


OPENCV: Final = _Library(
    "OpenCV",
    "flockmq_agent.optional.cameras.capture.opencv",
    "OpenCvSource",
    "pip install opencv-python-headless",
    "install what it lacks, or opencv-python-headless",
)
PICAMERA2: Final = _Library(
    "picamera2",
    "flockmq_agent.optional.cameras.capture.picamera",
    "PiCameraSource",
    "apt install python3-picamera2, and use an environment made with --system-site-packages",
    "on Raspberry Pi OS 12 it needs an older numpy: pip install 'numpy<2'",
)


def opener_for(kind: SourceKind) -> Open:
    """Import a library and return its function that opens a source. Raises SensorError."""
    library = PICAMERA2 if kind is SourceKind.PI_CAMERA else OPENCV
    try:
        return cast("Open", getattr(importlib.import_module(library.module), library.opener))
    except ModuleNotFoundError as error:
        raise SensorError(
            f"this camera needs {library.name}, which is not installed ({error}); {library.if_missing}"
        ) from None
    except (ImportError, ValueError) as error:  # ValueError: built for another numpy
        raise SensorError(
            f"{library.name} is installed but cannot be loaded ({error}); {library.if_broken}"
        ) from None
