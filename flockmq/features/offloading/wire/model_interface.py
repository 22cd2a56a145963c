"""What a caller must know about a shared model's version. The service `infer-interface` returns it as JSON."""

from typing import Final, Self

import msgspec
import numpy as np

from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.contract.payloads.base import Version
from flockmq_agent.core.interfaces.backend import Array, TensorInfo
from flockmq_agent.engine.model_options import ChannelOrder, Classes, PixelScaling
from flockmq_agent.engine.runtimes.stated_classes import NOTHING_STATED, StatedClasses
from flockmq_agent.engine.tensors.image_input import PictureLayout, picture_layout
from flockmq_agent.engine.tensors.named_arrays import array_for
from flockmq_agent.engine.tensors.picture_tensor import (
    picture_as_input,
    says_how_to_scale,
)
from flockmq_agent.models.manifest import Detection, Manifest, Tensor

INTERFACE_SERVICE: Final = "infer-interface"


class ModelInterface(msgspec.Struct, frozen=True, omit_defaults=True):
    """The parts of a single-tensor model's manifest that give its input and its output a meaning."""

    version: Version
    input: Tensor
    output: Tensor
    pixels: PixelScaling | None = None
    classes: Classes | None = None
    detection: Detection = Detection()
    stated: StatedClasses = NOTHING_STATED
    """What the file of a detector states about its classes."""
    own_keys: tuple[str, ...] = ()
    """See `Draft.own_keys`."""
    channels: ChannelOrder | None = None

    @classmethod
    def of(cls, manifest: Manifest, stated: StatedClasses = NOTHING_STATED) -> Self:
        """Return the interface of a single-tensor model."""
        (taken,), (output,), options = manifest.inputs, manifest.outputs, manifest.options
        return cls(
            manifest.version, taken, output, options.pixels, options.classes, manifest.detection, stated,
            manifest.own_keys or (), options.channels,
        )  # fmt: skip

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Read an answer of the service. Raises ValueError, RecursionError."""
        return msgspec.json.decode(data, type=cls)

    def encode(self) -> bytes:
        """Return the answer of the service."""
        return msgspec.json.encode(self)

    @property
    def input_info(self) -> TensorInfo:
        """The input, with the scaling and the channel order of images."""
        return self.input.info._replace(pixels=self.pixels or (), is_bgr=self.channels == "bgr")

    @property
    def layout(self) -> PictureLayout | None:
        """The form in which the model takes a picture; None if it takes none, or does not say how to scale it."""
        tensor = self.input_info
        return picture_layout(tensor) if says_how_to_scale(tensor) else None

    def tensor_of(self, picture: Array) -> PackedTensor:
        """Return an RGB picture as the input of a model that has a `layout`. Raises InputRefused."""
        tensor = self.input_info
        values = array_for(picture_as_input(picture, tensor), tensor, "the image")
        return PackedTensor(WireTensorInfo.of(tensor), values=np.asarray(values, np.float32))
