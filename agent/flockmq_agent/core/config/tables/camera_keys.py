"""The keys that a detector's camera in `[sensor]` shares with a camera in a model's `inputs`."""

from typing import Annotated, Literal

from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable

Side = Annotated[int, Meta(ge=32, le=4096)]
FramesPerS = Annotated[float, Meta(gt=0, le=240)]
Points = tuple[tuple[float, float], ...]


class CameraKeys(ConfigTable, frozen=True, kw_only=True):
    """The keys that say how a camera's frames are captured.

    Each subclass declares `frames_per_s` and `film` itself, because `CameraInput` was released with them as positional
    fields, and an inherited field cannot follow a subclass's required one.
    """

    resolution: tuple[Side, Side] | None = None
    """Width and height that a USB camera must deliver; default: its driver's choice, usually 640 x 480."""
    rotate: Literal[0, 90, 180, 270] = 0
    """Degrees by which frames are rotated clockwise. All points, regions and angles refer to the rotated image."""
    delay_ms: Annotated[int, Meta(ge=0, le=5_000)] = 0
    """The constant time from a frame's exposure to its arrival, which no timestamp shows."""
    masks: tuple[Points, ...] = ()
    """Polygons that are blacked out, both for the model and in saved images. Their points are fractions of the whole
    image: x and y from the top left."""
