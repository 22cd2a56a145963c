"""An input that takes pictures: it gives the newest one the layout and the scaling that the model needs.

`sensors/model_pictures/` captures, decodes and resizes the pictures.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.error_messages import ValidationExplainer
from flockmq_agent.core.config.tables.inputs import CameraInput, PicturesInput
from flockmq_agent.inference.engine.results import InputIncomplete, InputRefused
from flockmq_agent.inference.engine.tensors.image_input import picture_layout

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.inference.engine.tensors.image_input import PictureLayout

__all__ = ["PictureSource"]

LUMA: Final = np.array([[0.299], [0.587], [0.114]], np.float32)
"""The shares of red, green and blue in grey (ITU-R BT.601), as in Pillow and OpenCV."""


class PictureSource:
    """The source of the input `name`, from its table in `inputs`. Raises ConfigError."""

    def __init__(self, name: str, table: dict[str, Any]) -> None:
        self.setting = f"inputs.{name}"
        self.config: CameraInput | PicturesInput
        kind: Any = CameraInput if "camera" in table else PicturesInput
        try:
            self.config = msgspec.convert(table, kind)
        except msgspec.ValidationError as error:
            mistake = ValidationExplainer(kind, {}).explain(str(error))
            raise ConfigError(f"[model]: {self.setting}: {mistake}") from None
        self.picture: Array | None = None
        """The newest picture, RGB of shape (height, width, 3)."""
        self.captured_ns = 0

    def layout_for(self, tensor: TensorInfo) -> PictureLayout:
        """Return the layout in which an input takes pictures. Raises InputRefused if it takes none."""
        layout = picture_layout(tensor)
        if layout is None:
            raise InputRefused(
                f"{self.setting} is a picture, but the model takes {tensor.shape_text}; for an open size, pack it "
                "with --size"
            )
        if not tensor.pixels and tensor.dtype != "uint8":
            raise InputRefused(
                f"{self.setting} is a picture, and the package does not say how to scale it; pack it with --mean and "
                "--deviation"
            )
        return layout

    def values(self, tensor: TensorInfo | None) -> Array:
        """Return the newest picture as a model's input. Raises InputRefused."""
        picture = self.picture
        if picture is None or tensor is None:
            raise InputIncomplete(f"{self.setting}: no picture has arrived yet")
        height, width, channels, channels_first = self.layout_for(tensor)
        if picture.shape[:2] != (height, width):  # it was resized for another version
            rows = np.arange(height) * picture.shape[0] // height
            picture = picture[np.ix_(rows, np.arange(width) * picture.shape[1] // width)]
        if channels == 1:
            picture = np.rint(picture @ LUMA).astype(np.uint8)
        if tensor.pixels:
            mean, deviation = (np.array(each, np.float32) for each in tensor.pixels)
            picture = (picture - mean) / deviation
        return (picture.transpose(2, 0, 1) if channels_first else picture).reshape(tensor.shape)
