"""The protocols through which a sensor offers images to the device, if its owner allows that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol, TypeAlias, runtime_checkable

from flockmq_agent.contract.text.names import UNNAMED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import numpy as np
    import numpy.typing as npt

__all__ = ["BestImage", "ImageAccess", "ImageProvider", "SensorImages", "images_of"]

ImageAccess: TypeAlias = Literal["device", "fleet"]
"""Who may see images: only this device, or the whole fleet."""


class BestImage(NamedTuple):
    """The best image of an object so far."""

    id: str
    """The object's id, unique until the sensor restarts."""
    kind: str
    picture: npt.NDArray[np.uint8]
    """RGB, shape (height, width, 3)."""


@runtime_checkable
class SensorImages(Protocol):
    """The images of one sensor. All methods return quickly."""

    access: ImageAccess

    def newest(self) -> npt.NDArray[np.uint8] | None:
        """Return the newest frame, RGB; None if there is none."""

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
