"""Backend interface for model runtimes, with the tensor descriptions and errors that they share.

A backend has two entry points. `run` works with one array per input and output. `invoke` works with flattened tensors:
the values of all inputs, or of all outputs, concatenated as float32. It is faster for single-tensor models, which have
one input and one output of a fixed size. A backend quantises and dequantises, unless the caller already has the input's
integers (`tensors/image_input.py`). Models are passed as verified bytes, never as a path: the process dies with SIGBUS
if a file is overwritten while an interpreter uses it (measured).

A backend may crash its process in any call, so backends run only in the worker process. They raise `ModelRejected` for
a model that the runtime refuses, `RuntimeUnavailable` for a runtime that does not work, and `InvokeFailed` for a failed
inference.

Both the device and the worker import this module, so it imports nothing heavy except numpy.
"""

from __future__ import annotations

import math
from enum import StrEnum
from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias

import numpy as np
import numpy.typing as npt

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = [
    "Array",
    "Backend",
    "FloatArray",
    "InferenceError",
    "InputArray",
    "InvokeFailed",
    "ModelRejected",
    "NoRoom",
    "OutputNotFinite",
    "Runtime",
    "RuntimeUnavailable",
    "StateKind",
    "TensorInfo",
    "UnknownCategoryError",
    "dequantise",
    "distinct_names",
    "first_line",
    "flatten_outputs",
    "flattened_info",
    "is_finite",
    "quantise",
    "split_flattened",
    "with_categories",
]

Array = npt.NDArray[Any]
FloatArray = npt.NDArray[np.float32]
InputArray = npt.NDArray[Any]
"""A model input: float32, uint8 for an image, or the integers of a quantised input."""

FLOAT32_BYTES = 4
NAME_CHARACTERS_MAX = 128
"""Maximum length of a tensor name. Exported models use up to 60 characters; the limit is an estimate."""


class InferenceError(Exception):
    """Base class of all inference errors. `reason` is a one-line, human-readable explanation.

    InferenceError
    ├── ModelRejected        the model is refused; the previous model stays in use
    ├── NoRoom               not enough memory for the model or its tensors; retry later
    ├── LoadTimeoutError     loading the model timed out; retry with a longer time-out
    ├── InvokeFailed         this inference failed; the model and the worker stay in use
    │   ├── UnknownCategoryError
    │   └── OutputNotFinite
    ├── RuntimeUnavailable   no runtime of this kind works on this machine
    └── (engine/results.py) WorkerLost, NoModel, Busy, InputRefused
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class ModelRejected(InferenceError):
    """The model does not load, does not run, or has an unsupported shape."""


class NoRoom(InferenceError):
    """There is not enough memory for the model or its tensors; retry later."""


class LoadTimeoutError(InferenceError):
    """Loading timed out because the model hangs or the device is slow or busy; retry with more time."""


class InvokeFailed(InferenceError):
    """The runtime reported an error during an inference."""


class UnknownCategoryError(InvokeFailed):
    """The input has a category that the model does not know."""


class OutputNotFinite(InvokeFailed):
    """The output contains NaN or infinity, because of the model or of an extreme input."""


class RuntimeUnavailable(InferenceError):
    """No runtime could be imported and used. `reason` lists the runtimes that were tried."""


class StateKind(StrEnum):
    """What becomes of the state that an inference leaves in a model."""

    NONE = "none"
    CLEARED = "cleared"
    """The model takes a whole sequence at once, and must begin each one from its initial state."""
    KEPT = "kept"
    """The model is a streaming one: each inference continues the last."""


Bounds: TypeAlias = tuple[tuple[float, float], ...]


class TensorInfo(NamedTuple):
    """A tensor as declared in the model file.

    `scale` and `zero_point` convert its integers to floats: `(q - zero_point) * scale`. Both are 0 for a float tensor.
    """

    shape: tuple[int, ...]
    """The shape. A dynamic dimension is 1 for an input; for an output it has its length in the first inference."""
    dtype: str
    """The numpy name of the element type; `str` for text."""
    scale: float = 0.0
    zero_point: int = 0
    name: str = ""
    open: tuple[int, ...] = ()
    """Indices of the dynamic dimensions, which may have any length."""
    labels: tuple[str, ...] = ()
    """Names of the values along the last dimension, such as class names, if the file has them."""
    known: tuple[str | float | None, ...] = ()
    """For a categorical input: one valid category per column, used to build sample inputs. None allows any value."""
    graph_name: str = ""
    """The tensor's name in the graph of a TFLite file, if `name` is another one from the file's signature."""
    classes: tuple[str, ...] = ()
    """For an output with scores: the class names from the model's package."""
    pixels: tuple[tuple[float, ...], ...] = ()
    """For an input that takes a picture: the means and the deviations from the model's package."""
    softmax: bool = False
    """For an output: whether the package turns the file's logits into probabilities."""
    is_unscaled: bool = False
    """Whether the file has a scale that is not applied, since the model's package declares the integers."""
    is_bgr: bool = False
    """For an input that takes a picture: whether the model's package puts blue first and red last."""
    bounds: Bounds = ()
    """For an output: the minimum and maximum to which the model's package clips it.

    One pair applies to all elements. Otherwise there is one pair for each element of the last dimension.
    """

    @property
    def float_bytes(self) -> int:
        """Size in bytes as float32, the type that callers see."""
        return math.prod(self.shape) * FLOAT32_BYTES

    @property
    def is_float(self) -> bool:
        """Whether callers see the tensor as float32, which includes quantised tensors."""
        return self.dtype == "float32" or self.scale > 0

    @property
    def is_wide_quantised(self) -> bool:
        """Whether the tensor is quantised with more than 8 bits."""
        return self.scale > 0 and self.dtype not in {"int8", "uint8"}

    @property
    def is_text(self) -> bool:
        """Whether the tensor's elements are strings."""
        return self.dtype == "str"

    @property
    def shape_text(self) -> str:
        """The shape as messages show it, such as `(any, 4)`."""
        lengths = (
            "any" if at in self.open else str(length) for at, length in enumerate(self.shape)
        )
        return f"({', '.join(lengths)})"

    def takes(self, shape: tuple[int, ...]) -> bool:
        """Return whether an array of a shape fits the tensor."""
        return len(shape) == len(self.shape) and all(
            length == own_length or at in self.open
            for at, (length, own_length) in enumerate(zip(shape, self.shape, strict=True))
        )


class Backend(Protocol):
    """A loaded model, ready to run. Not thread-safe."""

    inputs: tuple[TensorInfo, ...]
    """The inputs, in the file's order, with unique names."""
    outputs: tuple[TensorInfo, ...]
    """The outputs. Their shapes are known after the first inference."""
    plain: bool
    """Whether the model has one input and one output, both float32 for callers, and a fixed output size."""
    state: StateKind = StateKind.NONE
    """Whether the model has state. `invoke` and `run` begin from the initial state; only `step` continues."""
    feeds_back: bool = False
    """Whether that state is in outputs that return as inputs, so that `peek` can leave it as it is."""

    @property
    def input(self) -> TensorInfo:
        """The flattened input that `invoke` accepts."""
        return flattened_info(self.inputs)

    @property
    def output(self) -> TensorInfo:
        """The flattened output that `invoke` returns."""
        return flattened_info(self.outputs)

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return the file's (input name, output name) pairs; there are several if the file has aliases."""

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference on the flattened inputs, and return the flattened outputs.

        `features` is finite float32 with the shape of `input`; a model with a single input also accepts that input's
        quantised integers. The result is float32 with the shape of `output`, and the caller may keep it. Raises
        InvokeFailed.
        """
        return flatten_outputs(self.run(split_flattened(features, self.inputs)), self.outputs)

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference on one array per input, and return one array per output.

        Each array has its input's type, or float32 if the input is quantised. Dynamic dimensions may have any length.
        The caller may keep the results. Raises InvokeFailed.
        """

    def step(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference like `run`, but from the state that the last inference has left."""
        return self.run(arrays)

    def peek(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference like `step`, but keep the state from before it if the model `feeds_back`."""
        return self.step(arrays)

    def ignore_wide_scales(self) -> None:
        """From now on, take and give the integers of tensors that are quantised with more than 8 bits."""
        return  # only TFLite has such tensors


class Runtime(NamedTuple):
    """A working runtime: its name, and the function that loads a model.

    `load(model, num_threads)` raises ModelRejected.
    """

    name: str
    load: Callable[[bytes, int], Backend]


def quantise(
    values: FloatArray, tensor: TensorInfo, steps: FloatArray, into: npt.NDArray[Any]
) -> npt.NDArray[Any]:
    """Quantise float32 values to a tensor's integers and return them. Values out of range saturate.

    `steps` (float32) and `into` (the tensor's integer type) are reusable buffers, and are overwritten. With newly
    allocated arrays, an image of 224 x 224 took 2.4 ms instead of 0.4 ms (measured).
    """
    low, high = _bounds(into.dtype)
    np.divide(values, np.float32(tensor.scale), out=steps)
    np.rint(steps, out=steps)
    np.add(steps, np.float32(tensor.zero_point), out=steps)
    steps.clip(low, high, out=steps)
    np.copyto(into, steps, casting="unsafe")
    return into


@cache
def _bounds(dtype: np.dtype[Any]) -> tuple[np.float32, np.float32]:
    bounds = np.iinfo(dtype)
    high = np.float32(bounds.max)  # for 32 bits, this is rounded up beyond the type
    return np.float32(bounds.min), high if int(high) == bounds.max else np.nextafter(
        high, np.float32(0)
    )


def dequantise(integers: Array, tensor: TensorInfo) -> FloatArray:
    """Return the real numbers for which the integers of a quantised tensor stand."""
    values = np.array(integers, np.float32)
    values -= np.float32(tensor.zero_point)
    values *= np.float32(tensor.scale)
    return values


def flattened_info(tensors: Sequence[TensorInfo]) -> TensorInfo:
    """Describe tensors as one flattened float32 vector, without text. A single numeric tensor is unchanged."""
    if len(tensors) == 1 and not tensors[0].is_text:
        return tensors[0]
    values = sum(math.prod(tensor.shape) for tensor in tensors if not tensor.is_text)
    return TensorInfo((values,), "float32")


def split_flattened(values: InputArray, tensors: Sequence[TensorInfo]) -> list[Array]:
    """Split flattened values into one array per input. Integers are rounded; text inputs get sample text."""
    arrays: list[Array] = []
    row, start = values.reshape(-1), 0
    for tensor in tensors:
        if tensor.is_text:
            arrays.append(np.resize(np.array(tensor.known or [""]), tensor.shape))
            continue
        end = start + math.prod(tensor.shape)
        part = row[start:end].reshape(tensor.shape)
        if not tensor.is_float and part.dtype != tensor.dtype:
            is_real = np.dtype(tensor.dtype).kind == "f"
            part = np.asarray(part if is_real else np.rint(part), tensor.dtype)
        arrays.append(part)
        start = end
    return arrays


def with_categories(values: InputArray, tensors: Sequence[TensorInfo]) -> InputArray:
    """Return a flattened sample input with a valid category in each column that accepts no other values.

    Inputs of all types but float32 get whole numbers, as the samples of all releases expect.
    """
    if all(tensor.is_text or (tensor.is_float and not tensor.known) for tensor in tensors):
        return values
    row, start = values.flatten(), 0
    for tensor in tensors:
        size = 0 if tensor.is_text else math.prod(tensor.shape)
        if not tensor.is_float:
            row[start : start + size] = np.rint(row[start : start + size])
        if size and tensor.known:
            part = row[start : start + size].reshape(-1, len(tensor.known))
            for at, category in enumerate(tensor.known):
                if category is not None:
                    part[:, at] = category
        start += size
    return row.reshape(values.shape)


def flatten_outputs(arrays: Sequence[Array], tensors: Sequence[TensorInfo]) -> FloatArray:
    """Flatten the outputs into one vector. Each is truncated or zero-padded to its size in `tensors`."""
    row = np.zeros(flattened_info(tensors).shape, np.float32)
    values, start = row.reshape(-1), 0
    for array, tensor in zip(arrays, tensors, strict=True):
        if not tensor.is_text:
            size = math.prod(tensor.shape)
            flattened = array.reshape(-1)[:size]
            values[start : start + len(flattened)] = flattened
            start += size
    return row


def distinct_names(names: Sequence[str], kind: str) -> list[str]:
    """Return unique tensor names. An unusable name is replaced by `kind`, with a number if necessary."""
    unique_names: list[str] = []
    for number, name in enumerate(names, 1):
        usable = 0 < len(name) <= NAME_CHARACTERS_MAX and name not in unique_names
        others = (f"{kind}_{suffix}" for suffix in count(number))
        free = (
            candidate
            for candidate in others
            if candidate not in names and candidate not in unique_names
        )
        unique_names.append(name if usable else kind if len(names) == 1 else next(free))
    return unique_names


def first_line(problem: BaseException) -> str:
    """Return the first line of a runtime's error, which may fill a page."""
    return (str(problem).strip() or type(problem).__name__).splitlines()[0][:200]


def is_finite(values: FloatArray) -> bool:
    """Return whether all values are finite.

    If the sum of squares is finite, so is every value; otherwise each value is checked. This needs one pass and no
    allocation, and is the fastest method in numpy. It takes 31 us for 600 KB, against 40 us for a plain sum; for 100
    values after a pause of 12 ms it takes 50 us, against 100 us (measured).
    """
    return math.isfinite(np.vdot(values, values)) or bool(np.isfinite(values).all())
