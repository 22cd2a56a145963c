"""An input that takes pictures: it gives the newest one the layout and the scaling that the model needs.

`sensors/model_pictures/` captures, decodes and resizes the pictures.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.error_messages import ValidationExplainer
from flockmq_agent.core.config.tables.inputs import CameraInput, PicturesInput
from flockmq_agent.inference.engine.results import InputIncomplete, InputRefused
from flockmq_agent.inference.engine.tensors.image_input import picture_layout
from flockmq_agent.inference.engine.tensors.picture_tensor import (
    PictureAtSize,
    picture_as_input,
    says_how_to_scale,
)

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.inference.engine.tensors.image_input import PictureLayout

__all__ = ["PictureSource"]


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
        self.at_size: PictureAtSize | None = None
        """The same picture at the size that another model takes."""

    def layout_for(self, tensor: TensorInfo) -> PictureLayout:
        """Return the layout in which an input takes pictures. Raises InputRefused if it takes none."""
        layout = picture_layout(tensor)
        if layout is None:
            raise InputRefused(
                f"{self.setting} is a picture, but the model takes {tensor.shape_text}; for an open size, pack it "
                "with --size"
            )
        if not says_how_to_scale(tensor):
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
        self.layout_for(tensor)
        return picture_as_input(picture, tensor)
