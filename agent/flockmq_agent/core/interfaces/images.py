"""The protocols through which a sensor offers images to the device, if its owner allows that."""

from __future__ import annotations

from typing import (
    TYPE_CHECKING,
    Annotated,
    Literal,
    NamedTuple,
    Protocol,
    TypeAlias,
    runtime_checkable,
)

import msgspec

from flockmq_agent.contract.text.names import UNNAMED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import numpy as np
    import numpy.typing as npt


ImageAccess: TypeAlias = Literal["device", "fleet"]
"""The audience that may see images: only this device, or the whole fleet."""


class BestImage(NamedTuple):
    """The best image of an object so far."""

    id: str
    """The object's id, unique until the sensor restarts."""
    kind: str
    picture: npt.NDArray[np.uint8]
    """The object and its surroundings: RGB, shape (height, width, 3)."""


Points: TypeAlias = tuple[tuple[float, float], ...]
_Focal: TypeAlias = Annotated[float, msgspec.Meta(ge=0.05, le=50)]
_Fraction: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=1)]
_Term: TypeAlias = Annotated[float, msgspec.Meta(ge=-1e4, le=1e4)]


class Intrinsics(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A camera's lens. Pairs are fractions of the image's width and of its height."""

    focal: tuple[_Focal, _Focal]
    """The focal length in pixels, divided by the image's width and by its height."""
    centre: tuple[_Fraction, _Fraction] = (0.5, 0.5)
    """The point at which the optical axis meets the image."""
    bend: Annotated[tuple[_Term, ...], msgspec.Meta(max_length=3)] = ()
    """The coefficients of the radial distortion: `[]` for a pinhole, and about `[-0.35]` for a fisheye. A point at x
    and y focal lengths from the centre shows the ray (x, y, 1 + b1 r² + b2 r⁴ + b3 r⁶), with r² = x² + y²."""


class Geometry(msgspec.Struct, frozen=True):
    """The shapes that are drawn into a camera's image. Each field has the camera option of the same name."""

    zones: dict[str, Points] = {}
    lines: dict[str, Points] = {}
    masks: tuple[Points, ...] = ()
    floor: tuple[tuple[float, float, float, float], ...] = ()
    lens: Intrinsics | None = None


class SeenObject(msgspec.Struct, frozen=True):
    """A tracked object in a frame."""

    id: str
    kind: str
    score: float
    box: tuple[float, float, float, float]
    """Left, top, right and bottom, as fractions of the image."""
    lost: bool
    """Whether the object has gone undetected for so long that it is no longer counted."""


class SensorView(msgspec.Struct, frozen=True):
    """A sensor's results for one frame, as a live view shows them."""

    frame: int
    """The frame's capture time in milliseconds of the sensor's monotonic clock, which tells frames apart."""
    objects: tuple[SeenObject, ...]
    crossed: dict[str, tuple[int, int]]
    """By line: the crossings in and out since the start."""
    geometry: Geometry
    overridden: tuple[str, ...] = ()
    """The options that come from the camera's setting."""
    fault: str = ""
    """Why the camera does not see, such as `dark`; empty if it does."""
    moves: bool = False
    """Whether the camera's device moves, so that its floor points are relative to it. The device fills this in."""
    config_files: str = "device.toml"
    """The files that have the camera's options. The device fills this in."""


class Renderer(Protocol):
    """Makes the image of one frame. It takes milliseconds, and may be called in any thread."""

    def __call__(self, side_max: int) -> npt.NDArray[np.uint8]:
        """Return the image with at most `side_max` pixels on a side, RGB."""


@runtime_checkable
class SensorImages(Protocol):
    """The images of one sensor. All methods return quickly."""

    access: ImageAccess

    def newest(self) -> tuple[SensorView, Renderer] | None:
        """Return the view of the newest frame, and the function that makes its image; None if there is no frame."""

    def take(self) -> tuple[Sequence[BestImage], frozenset[str]]:
        """Return the shots that have improved since the last call, and the ids of all objects in sight."""


@runtime_checkable
class ImageProvider(Protocol):
    """A sensor that offers images. Optional."""

    pictures: SensorImages | None
    """None if the owner does not allow images to be kept or shown."""


def images_of(sensors: Mapping[str, object]) -> dict[str, SensorImages]:
    """Return the image source of each sensor whose owner allows images, by sensor name."""
    return {
        name or UNNAMED: sensor.pictures
        for name, sensor in sensors.items()
        if isinstance(sensor, ImageProvider) and isinstance(sensor.pictures, SensorImages)
    }
