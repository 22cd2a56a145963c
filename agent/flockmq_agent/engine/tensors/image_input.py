"""Image preprocessing: converts camera frames to the input of a model.

Pixels stay uint8 until they reach the worker. An image is then a quarter of its float32 size and needs no NaN check,
and the device process, which also runs the broker, only copies it. For a quantised model, a lookup table maps each of
the 256 pixel values to the model's integers; converting to float32 and quantising took four times as long (measured).
The same normalisation applies to all pixels of an image.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from flockmq_agent.core.interfaces.backend import Backend, quantise

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, InputArray, TensorInfo


class Pixels(NamedTuple):
    """Normalisation of pixel values from 0 to 255: (pixel - mean) / deviation.

    Each field is a scalar, or has one value per channel of the image.
    """

    mean: float | Sequence[float]
    deviation: float | Sequence[float]


class PictureLayout(NamedTuple):
    """The form in which an input takes a picture."""

    height: int
    width: int
    channels: int
    channels_first: bool


def picture_layout(tensor: TensorInfo) -> PictureLayout | None:
    """Return the layout of an input that takes one grey or colour picture of a fixed size; otherwise None."""
    if tensor.is_text or tensor.open not in {(), (0,)}:
        return None
    match tensor.shape:
        case (1, height, width, 1 | 3 as channels) | (height, width, 1 | 3 as channels) if (
            height > 1
        ):
            return PictureLayout(height, width, channels, channels_first=False)
        case (1, 1 | 3 as channels, height, width) | (1 | 3 as channels, height, width):
            return PictureLayout(height, width, channels, channels_first=True)
    return None


class PixelConverter:
    """Converts images to the input of a model: to its quantised integers, or to float32.

    Args:
        tensor: The model's input.
        pixels: The normalisation.
    """

    def __init__(self, tensor: TensorInfo, pixels: Pixels) -> None:
        self._tensor = tensor
        layout = picture_layout(tensor)
        channels = (-1, 1, 1) if layout is None or layout.channels_first else (-1,)
        self._mean, self._deviation = (_broadcast(values, channels) for values in pixels)
        self._table = b""
        if tensor.scale == 0 or np.ndim(self._mean) or np.ndim(self._deviation):
            self._values = np.empty(tensor.shape, np.float32)
        else:
            every = self._normalise(np.arange(256, dtype=np.uint8), np.empty(256, np.float32))
            integers = np.empty(256, tensor.dtype)
            self._table = quantise(every, tensor, np.empty_like(every), integers).tobytes()

    def convert(self, image: npt.NDArray[np.uint8]) -> InputArray:
        """Convert uint8 pixels of the input's shape. The next call may overwrite the result."""
        if self._tensor.dtype == "uint8" and not self._tensor.scale:
            return image  # an unquantised uint8 input needs no conversion
        if not self._table:
            if image.shape != self._values.shape:
                self._values = np.empty(image.shape, np.float32)
            values = self._normalise(image, self._values)
            if self._tensor.scale:  # one table cannot serve channels that are scaled differently
                return quantise(
                    values, self._tensor, values, np.empty_like(image, self._tensor.dtype)
                )
            return values.astype(self._tensor.dtype, copy=False)
        integers = np.frombuffer(image.tobytes().translate(self._table), self._tensor.dtype)
        return integers.reshape(image.shape)

    def _normalise(self, image: npt.NDArray[np.uint8], into: FloatArray) -> FloatArray:
        np.subtract(image, self._mean, out=into, dtype=np.float32)
        into /= self._deviation
        return into


def _broadcast(of_colours: float | Sequence[float], shape: tuple[int, ...]) -> float | FloatArray:
    """Return a scalar, or if the channels differ an array of this shape, which broadcasts over an image."""
    if isinstance(of_colours, int | float):
        return of_colours
    if len(set(of_colours)) == 1:
        return of_colours[0]
    return np.array(of_colours, np.float32).reshape(shape)


class ImageBackend(Backend):
    """Wraps a backend so that its first input accepts uint8 pixels."""

    def __init__(self, backend: Backend, pixels: Pixels) -> None:
        self.inputs, self.outputs, self.plain = backend.inputs, backend.outputs, backend.plain
        self._backend = backend
        self.state = backend.state
        self._convert = PixelConverter(self.inputs[0], pixels).convert

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return the (input, output) name pairs of the wrapped model."""
        return self._backend.tensor_names()

    def invoke(self, features: InputArray) -> FloatArray:
        """Normalise an image, run one inference on it, and return the flattened output."""
        if not self.plain:
            return super().invoke(features)
        result = self._backend.invoke(self._convert(features))
        self.outputs = self._backend.outputs
        return result

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Normalise the image in the first input, and run one inference from the model's initial state."""
        image, *others = arrays
        results = self._backend.run([self._convert(image), *others])
        self.outputs = self._backend.outputs
        return results

    def step(self, arrays: Sequence[Array]) -> list[Array]:
        """Normalise the image in the first input, and run one inference from the previous inference's state."""
        image, *others = arrays
        return self._backend.step([self._convert(image), *others])
