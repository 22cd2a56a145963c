"""Parses the `source` of a camera.

A number or a path under /dev is a camera of this machine, `picamera` is a Raspberry Pi's camera module, and text with
`://` is an address. Anything else is a file, including a path in /dev/shm, which is memory.

Only the scheme, host and port of an address are ever shown, in errors too: an address may contain a user name and
password, and many cameras have a secret path.
"""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.text.typed_values import exists
from flockmq_agent.core.config.pretending import is_pretending

SCHEMES: Final = ("rtsp", "rtsps", "http", "https")
PI_CAMERA: Final = "picamera"
"""The first camera module of a Raspberry Pi; `picamera:1` is the second."""


class SourceKind(StrEnum):
    """The type of a camera's source."""

    DEVICE = "device"
    PI_CAMERA = "pi-camera"
    FILE = "file"
    ADDRESS = "address"


class Source(NamedTuple):
    """A parsed source. Display only `shown`: `where` may contain secrets."""

    kind: SourceKind
    where: int | str
    shown: str

    def __repr__(self) -> str:
        return f"Source({self.shown})"


def for_device(where: int | str, device: str) -> int | str:
    """Replace `{device}` in a path. An address, whose secrets may hold any text, and an existing file keep theirs."""
    if isinstance(where, int) or "://" in where or exists(Path(where.strip())):
        return where
    return where.replace("{device}", device)


def own_source(where: int | str, film: str, device: str) -> int | str:
    """Return what a device reads: its `film` while the hardware is pretended, and otherwise `where`.

    Raises:
        SensorError: The film does not exist.
    """
    if not (film and is_pretending()):
        return for_device(where, device)
    film = film.replace("{device}", device)
    if not exists(Path(film)):
        raise SensorError(
            f"film in [sensor]: there is no file {film}; save a video or a photo under that name"
        )
    return film


def source_of(where: int | str) -> Source:
    """Parse `source` of `[sensor]`.

    Raises:
        SensorError: The address cannot be used, or there is no such file.
    """
    if isinstance(where, int):
        return Source(SourceKind.DEVICE, where, f"/dev/video{where}")
    where = where.strip()
    if where.partition(":")[0] == PI_CAMERA:
        return _pi_camera(where)
    if "://" in where:
        scheme, _, rest = where.partition("://")  # FFmpeg knows only schemes in lower case
        where = f"{scheme.lower()}://{rest}"
        return Source(SourceKind.ADDRESS, where, _without_secrets(where))
    if where.isdecimal() and len(where) <= 3 and not Path(where).exists():
        return source_of(int(where))
    if where.startswith("/dev/") and not where.startswith("/dev/shm/"):  # noqa: S108 - it creates no file there
        return Source(SourceKind.DEVICE, where, where)
    if not Path(where).is_file():
        raise SensorError(
            f"source in [sensor]: there is no file {where}; write a path, the number of a camera, "
            f"{PI_CAMERA}, or an address like rtsp://192.0.2.40/stream"
        )
    # FFmpeg treats the text before a colon as a protocol, as in 10:30.mp4, unless a slash comes first.
    return Source(SourceKind.FILE, str(Path(where).absolute()), where)


def _pi_camera(where: str) -> Source:
    number = where.removeprefix(PI_CAMERA).removeprefix(":") or "0"
    if not number.isdecimal() or len(number) > 1:
        raise SensorError(
            f'source in [sensor]: {where} is not a camera module; write "{PI_CAMERA}", or "{PI_CAMERA}:1" for the '
            "second one"
        )
    return Source(SourceKind.PI_CAMERA, int(number), f"{PI_CAMERA}:{number}")


def _without_secrets(address: str) -> str:
    try:
        parts = urlsplit(address)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port, parts = None, None, None
    cut = parts is None or parts.netloc.endswith(":") or "@" in parts.fragment
    if (
        cut
        and "@" in address
        and address.lower().startswith(tuple(f"{scheme}://" for scheme in SCHEMES))
    ):
        raise SensorError(
            "source in [sensor]: the user name or password in the address contains #, / or ?; write %23, %2F or %3F "
            "instead, as in rtsp://anna:pass%23word@192.0.2.40/stream"
        )
    if parts is None or not host or parts.scheme not in SCHEMES:
        raise SensorError(
            "source in [sensor] is not a valid address; write one that begins with "
            + " or ".join(f"{scheme}://" for scheme in SCHEMES)
        )
    bracketed = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{bracketed}" + (f":{port}" if port else "")
