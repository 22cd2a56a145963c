"""An input that takes pictures: it gives the newest one the layout and the scaling that the model needs.

`features/cameras/model_pictures/` captures, decodes and resizes the pictures.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import whole_numbers
from flockmq_agent.core.config.error_messages import ValidationExplainer
from flockmq_agent.core.config.tables.inputs import PICTURE_TABLES, ObjectsInput
from flockmq_agent.engine.results import InputIncomplete, InputRefused
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.engine.tensors.picture_tensor import (
    Original,
    picture_as_input,
    says_how_to_scale,
)

if TYPE_CHECKING:
    from flockmq_agent.contract.messages import DetectedObject
    from flockmq_agent.core.config.tables.inputs import CameraInput, PicturesInput
    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.engine.tensors.image_input import PictureLayout

FRAME_KEYS: Final = ("resolution", "rotate", "crop", "masks", "delay_ms")
"""The keys that change what a frame shows, or its time."""


class PictureSource:
    """Supplies the newest picture to the model input `name`. Raises ConfigError if its settings are invalid."""

    def __init__(self, name: str, table: dict[str, Any]) -> None:
        self.setting = f"inputs.{name}"
        self.config: CameraInput | PicturesInput | ObjectsInput
        if "crop" in table and not _is_crop(table["crop"]):
            raise ConfigError(
                f"[model]: {self.setting}: crop = {table['crop']!r:.60} is not a region within the image; write "
                "[left, top, right, bottom] as fractions from 0 to 1, or one fraction for a square in the centre"
            )
        kind: Any = next(kind for key, kind in PICTURE_TABLES.items() if key in table)
        try:
            self.config = msgspec.convert(whole_numbers(table), kind)
        except msgspec.ValidationError as error:
            mistake = ValidationExplainer(kind, {}).explain(str(error))
            raise ConfigError(f"[model]: {self.setting}: {mistake}") from None
        self.picture: Array | None = None
        """The newest picture, RGB of shape (height, width, 3)."""
        self.captured_ns = 0
        self.examined_ns = 0
        """When the last frame was taken in which a detector has looked for objects."""
        self.source_name = self.config.objects if isinstance(self.config, ObjectsInput) else name
        """The name by which `sensor_age_max_ms` refers to the source."""
        self.original: Original | None = None
        """The source image of `picture`, before resizing; None unless the device also asks other models."""
        self.takes_objects = isinstance(self.config, ObjectsInput)
        self.object: DetectedObject | None = None
        """The object that the picture shows, if the input takes `objects`."""
        self.rest_ms = 0 if isinstance(self.config, ObjectsInput) else self.config.rest_ms

    @property
    def frame_keys(self) -> dict[str, Any]:
        """The keys that the device applies to its camera's frames before they are recorded, with JSON's types."""
        keys = msgspec.json.decode(msgspec.json.encode(self.config))
        return {key: keys[key] for key in FRAME_KEYS if key in keys and "pictures" not in keys}

    @property
    def newest_ns(self) -> float:
        """When the source's newest frame was taken; minus infinity before the first."""
        return max(self.captured_ns, self.examined_ns) or -math.inf

    def layout_for(self, tensor: TensorInfo) -> PictureLayout:
        """Return the layout in which an input takes pictures. Raises InputRefused if it takes none."""
        layout = picture_layout(tensor)
        if layout is None:
            raise InputRefused(
                f"{self.setting} is an image, but the model takes {tensor.shape_text}; for an open size, pack it "
                "with --size"
            )
        if not says_how_to_scale(tensor):
            raise InputRefused(
                f"{self.setting} is an image, and the package does not say how to scale it; pack it with --mean and "
                "--deviation"
            )
        return layout

    def values(self, tensor: TensorInfo | None) -> Array:
        """Return the newest picture as a model's input, or without a model as it is. Raises InputRefused."""
        picture = self.picture
        if picture is None:
            raise InputIncomplete(f"{self.setting}: no image has arrived yet")
        if tensor is None:
            return picture
        self.layout_for(tensor)
        return picture_as_input(picture, tensor)


def _is_crop(value: Any) -> bool:
    """Return whether a value of `crop` names a region that lies within the picture and is not empty."""
    if type(value) in {int, float}:
        return bool(0 < value <= 1)
    if not isinstance(value, list | tuple) or len(value) != 4:
        return False
    left, top, right, bottom = value
    are_numbers = all(type(number) in {int, float} for number in value)
    return are_numbers and 0 <= left < right <= 1 and 0 <= top < bottom <= 1
