"""Says what to do about a source that delivers no frames, if its power and cable are not the cause."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from flockmq.features.cameras.capture.libraries import PICAMERA2
from flockmq.features.cameras.capture.source import PI_CAMERA, Source, SourceKind

VIDEO_DEVICES: Final = Path("/sys/class/video4linux")
RAW_RECEIVERS: Final = ("unicam", "rp1-cfe")
"""How the names of a Pi's ribbon camera ports begin: up to the Pi 4, and on the Pi 5. OpenCV opens them, but gets no
frames from a camera module. They are not refused, since an HDMI or analogue adapter on that port does deliver."""


def advice_for(source: Source, key: str) -> str:
    """Return the remedy for a silent source that is configured under this key; empty if there is no special one."""
    if source.kind is SourceKind.FILE:
        return f"save a complete video, or a JPEG or PNG photo, as {source.shown}"
    if source.kind is SourceKind.DEVICE and _is_raw_receiver(source.shown):
        return (
            f'{source.shown} is the port of a Pi\'s ribbon camera, so write {key} = "{PI_CAMERA}". That needs '
            f"picamera2: {PICAMERA2.how_to_install()}. For a USB camera, write its path in /dev/v4l/by-id/ instead"
        )
    return ""


def _is_raw_receiver(path: str) -> bool:
    device = Path(os.path.realpath(path)).name
    try:
        return (
            (VIDEO_DEVICES / device / "name").read_text(errors="replace").startswith(RAW_RECEIVERS)
        )
    except OSError:
        return False
