"""Imports the library that opens a kind of source, or says how to install it here."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from flockmq.features.cameras.capture.source import SourceKind
from flockmq_agent.contract.errors import SensorError

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.cameras.capture.reader import Opened

    Open = Callable[..., Opened]

INSTALLERS_PINS: Final = Path(sys.prefix, "constraints.txt")
"""`deploy/pi/install` leaves this file in each environment that it makes."""
CONTAINER_MARKS: Final = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Docker and Podman each put one of these files into their containers."""


class _Library(NamedTuple):
    """A library that opens some kinds of source. It is imported only if needed, since it takes tens of MB."""

    name: str
    module: str
    opener: str
    by_hand: str
    installer_argument: str
    in_container: str
    if_broken: str

    def how_to_install(self) -> str:
        """Return the remedy for this place, since pip in a terminal reaches neither a board's service nor an image."""
        if INSTALLERS_PINS.exists():
            return (
                f"in the clone on this board, run: sudo deploy/pi/install {self.installer_argument}"
            )
        return self.in_container if any(map(Path.exists, CONTAINER_MARKS)) else self.by_hand


OPENCV: Final = _Library(
    "OpenCV",
    "flockmq.features.cameras.capture.opencv",
    "RepeatingSource",
    by_hand="pip install opencv-python-headless",
    installer_argument="'.[camera]'",
    in_container="rebuild flockmq's image with `docker compose up -d --build`, or add "
    "`RUN pip install opencv-python-headless` to your own Dockerfile",
    if_broken="install the missing dependency, or use opencv-python-headless",
)
PICAMERA2: Final = _Library(
    "picamera2",
    "flockmq.features.cameras.capture.picamera",
    "PiCameraSource",
    by_hand="apt install python3-picamera2, and use an environment made with --system-site-packages",
    installer_argument="--camera",
    in_container="flockmq's image cannot use a camera module, so run `sudo deploy/pi/install --camera` on the Pi",
    if_broken="on Raspberry Pi OS 12 it needs an older numpy: pip install 'numpy<2'",
)


def opener_for(kind: SourceKind) -> Open:
    """Import a library and return its function that opens a source. Raises SensorError."""
    library = PICAMERA2 if kind is SourceKind.PI_CAMERA else OPENCV
    try:
        return cast("Open", getattr(importlib.import_module(library.module), library.opener))
    except ModuleNotFoundError as error:
        raise SensorError(
            f"this camera needs {library.name}, which is not installed ({error}); {library.how_to_install()}"
        ) from None
    except (ImportError, ValueError) as error:  # ValueError: built for another numpy
        raise SensorError(
            f"{library.name} is installed but cannot be loaded ({error}); {library.if_broken}"
        ) from None
