"""What a sensor with pictures offers the device, if its owner allows that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol, TypeAlias, runtime_checkable

from flockmq_agent.core.interfaces.sensor import UNNAMED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import numpy as np
    import numpy.typing as npt

__all__ = ["HasPictures", "PictureAccess", "Pictures", "Shot", "pictures_of"]

PictureAccess: TypeAlias = Literal["device", "fleet"]
"""Where pictures may go: they stay on the device, or others may see them."""


class Shot(NamedTuple):
    """The best picture of an object so far."""

    id: str
    """The object's, unique until the sensor starts again."""
    kind: str
    picture: npt.NDArray[np.uint8]
    """RGB, shape (height, width, 3)."""


@runtime_checkable
class Pictures(Protocol):
    """The pictures of one sensor. All calls are quick."""

    access: PictureAccess

    def newest(self) -> npt.NDArray[np.uint8] | None:
        """Return the newest picture, RGB; None if there is none."""

    def take(self) -> tuple[Sequence[Shot], frozenset[str]]:
        """Return what has become better since the last call, and the ids of all objects in sight."""


@runtime_checkable
class HasPictures(Protocol):
    """A sensor with pictures. Optional."""

    pictures: Pictures | None
    """None: its owner does not allow that pictures are kept or shown."""


def pictures_of(sensors: Mapping[str, object]) -> dict[str, Pictures]:
    """Return the pictures of those sensors whose owner allows any, by name."""
    return {
        name or UNNAMED: sensor.pictures
        for name, sensor in sensors.items()
        if isinstance(sensor, HasPictures) and isinstance(sensor.pictures, Pictures)
    }
