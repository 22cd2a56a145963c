"""The interface that a runtime implements to run models.

Decides what callers see: an array for each input and each output (`run`), or all values in a row as float32 (`invoke`).
The latter is faster for models with one input and one output of a fixed size. A backend quantises and dequantises,
except for callers that already have the input's integers (`tensors/image_input.py`). Models are passed as verified
bytes, never as a path: the process dies with SIGBUS if a file is overwritten while an interpreter uses it (measured).

Assumes that a backend may crash its process at any call, so it only runs in the worker. On failure: `ModelRejected` for
a model that the runtime refuses, `RuntimeUnavailable` for a runtime that does not work, `InvokeFailed` for an inference
that failed.

Both sides import this module, so it imports nothing heavy except numpy.
"""

from __future__ import annotations

import math
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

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
    "InputUnknown",
    "InvokeFailed",
    "ModelRejected",
    "NoRoom",
    "OutputNotFinite",
    "Runtime",
    "RuntimeUnavailable",
    "TensorInfo",
    "distinct_names",
    "first_line",
    "in_a_row",
    "is_finite",
    "join_row",
    "quantise",
    "split_row",
    "with_categories",
]

Array = npt.NDArray[Any]
FloatArray = npt.NDArray[np.float32]
InputArray = npt.NDArray[Any]
"""float32, uint8 for a picture, or the integers of a quantised input."""

FLOAT32_BYTES = 4
NAME_CHARACTERS_MAX = 128
"""Names of exported tensors have up to 60. Guess."""


class InferenceError(Exception):
    """Base class of all inference errors. `reason` is one line for people.

    InferenceError
    ├── ModelRejected        the model is refused; the previous one stays in use
    ├── NoRoom               not enough memory for the model or its tensors; retry later
    ├── InvokeFailed         this inference failed; the model and the worker stay
    │   ├── InputUnknown
    │   └── OutputNotFinite
    ├── RuntimeUnavailable   no runtime of this kind works on this machine
    └── (records.py) WorkerLost, NoModel, Busy, InputRefused
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class ModelRejected(InferenceError):
    """The model does not load, does not run, or has an unsupported shape."""


class NoRoom(InferenceError):
    """Not enough memory for the model or its tensors; retry later."""


class NoTime(InferenceError):
    """The worker was late with a model, which may hang, or the device is slow or busy; retry with more time."""


class InvokeFailed(InferenceError):
    """The runtime reported an error during an inference."""


class InputUnknown(InvokeFailed):
    """The input has a category that the model does not know."""


class OutputNotFinite(InvokeFailed):
    """The output contains NaN or infinity, because of the model or of an extreme input."""


class RuntimeUnavailable(InferenceError):
    """No runtime could be imported and used. `reason` lists the ones that were tried."""


class TensorInfo(NamedTuple):
    """A tensor as declared in the model file.

    `scale` and `zero_point` convert its integers to floats: `(q - zero_point) * scale`. Both are 0 for a float tensor.
    """

    shape: tuple[int, ...]
    """Open dimensions count as 1; those of an output as in the first inference."""
    dtype: str
    """As numpy calls it; `str` for text."""
    scale: float = 0.0
    zero_point: int = 0
    name: str = ""
    open: tuple[int, ...] = ()
    """The dimensions that may have any length."""
    labels: tuple[str, ...] = ()
    """The names of the last dimension's values, if the file has them."""
    known: tuple[str | float | None, ...] = ()
    """Of an input with categories: one that the model knows for each value of a row, for samples; None: any will do."""

    @property
    def float_bytes(self) -> int:
        """Size in bytes as float32, which callers see."""
        return math.prod(self.shape) * FLOAT32_BYTES

    @property
    def is_float(self) -> bool:
        """Whether callers see float32."""
        return self.dtype == "float32" or self.scale > 0

    @property
    def is_text(self) -> bool:
        """Whether its values are text."""
        return self.dtype == "str"


class Backend(Protocol):
    """A loaded model, ready to run. Not thread-safe."""

    inputs: tuple[TensorInfo, ...]
    """The inputs, in the file's order, with different names."""
    outputs: tuple[TensorInfo, ...]
    """The outputs. Their shapes are known after the first inference."""
    plain: bool
    """Whether there is one input and one output, callers see both as float32, and the output's size is fixed."""

    @property
    def input(self) -> TensorInfo:
        """What `invoke` takes."""
        return in_a_row(self.inputs)

    @property
    def output(self) -> TensorInfo:
        """What `invoke` returns."""
        return in_a_row(self.outputs)

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return what the file calls its input and its output; several pairs if it has several names for them."""

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference on the values of all inputs in a row, and return those of all outputs.

        Takes finite float32 of the shape of `input`, or the integers of an only input. Returns float32 of the shape of
        `output`, which the caller may keep. Raises InvokeFailed.
        """
        return join_row(self.run(split_row(features, self.inputs)), self.outputs)

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference.

        Takes an array for each input, of its type, or float32 if it is quantised. Open dimensions may have any length.
        Returns an array for each output, which the caller may keep. Raises InvokeFailed.
        """


class Runtime(NamedTuple):
    """A working runtime: its name, and the function that loads a model.

    `load(model, num_threads)` raises ModelRejected.
    """

    name: str
    load: Callable[[bytes, int], Backend]


def quantise(
    values: FloatArray, tensor: TensorInfo, steps: FloatArray, into: npt.NDArray[Any]
) -> npt.NDArray[Any]:
    """Convert float32 to a tensor's integers and return them. Values out of range saturate.

    `steps` (float32) and `into` (the tensor's integers) are overwritten and can be reused. With new arrays, a picture
    of 224 x 224 took 2.4 ms instead of 0.4 ms (measured).
    """
    bounds = np.iinfo(into.dtype)
    np.divide(values, np.float32(tensor.scale), out=steps)
    np.rint(steps, out=steps)
    np.add(steps, np.float32(tensor.zero_point), out=steps)
    np.clip(steps, bounds.min, bounds.max, out=steps)
    np.copyto(into, steps, casting="unsafe")
    return into


def in_a_row(tensors: Sequence[TensorInfo]) -> TensorInfo:
    """Describe tensors as one: the only one, or a row with the values of all, as float32. Text has no values."""
    if len(tensors) == 1 and not tensors[0].is_text:
        return tensors[0]
    values = sum(math.prod(tensor.shape) for tensor in tensors if not tensor.is_text)
    return TensorInfo((values,), "float32")


def split_row(values: InputArray, tensors: Sequence[TensorInfo]) -> list[Array]:
    """Return the arrays of all inputs from their values in a row. Integers are rounded; texts are those of samples."""
    arrays: list[Array] = []
    row, start = values.reshape(-1), 0
    for tensor in tensors:
        if tensor.is_text:
            arrays.append(np.resize(np.array(tensor.known or [""]), tensor.shape))
            continue
        end = start + math.prod(tensor.shape)
        part = row[start:end].reshape(tensor.shape)
        if not tensor.is_float and part.dtype != tensor.dtype:
            part = np.rint(part).astype(tensor.dtype)
        arrays.append(part)
        start = end
    return arrays


def with_categories(values: InputArray, tensors: Sequence[TensorInfo]) -> InputArray:
    """Return a sample's values of all inputs in a row, with known categories where the model takes no others."""
    if not any(tensor.known and not tensor.is_text for tensor in tensors):
        return values
    row, start = values.flatten(), 0
    for tensor in tensors:
        size = 0 if tensor.is_text else math.prod(tensor.shape)
        if size and tensor.known:
            part = row[start : start + size].reshape(-1, len(tensor.known))
            for at, category in enumerate(tensor.known):
                if category is not None:
                    part[:, at] = category
        start += size
    return row.reshape(values.shape)


def join_row(arrays: Sequence[Array], tensors: Sequence[TensorInfo]) -> FloatArray:
    """Return the values of all outputs in a row, with as many of each as `tensors` says. Missing ones are 0."""
    row = np.zeros(in_a_row(tensors).shape, np.float32)
    values, start = row.reshape(-1), 0
    for array, tensor in zip(arrays, tensors, strict=True):
        if not tensor.is_text:
            size = math.prod(tensor.shape)
            found = array.reshape(-1)[:size]
            values[start : start + len(found)] = found
            start += size
    return row


def distinct_names(names: Sequence[str], kind: str) -> list[str]:
    """Return different names for tensors. One without a usable name is called `kind`, with a number if necessary."""
    found: list[str] = []
    for number, name in enumerate(names, 1):
        usable = 0 < len(name) <= NAME_CHARACTERS_MAX and name not in found
        others = (f"{kind}_{each}" for each in count(number))
        free = (each for each in others if each not in names and each not in found)
        found.append(name if usable else kind if len(names) == 1 else next(free))
    return found


def first_line(problem: BaseException) -> str:
    """Return the first line of a runtime's error, which may fill a page."""
    return (str(problem).strip() or type(problem).__name__).splitlines()[0][:200]


def is_finite(values: FloatArray) -> bool:
    """Return whether all values are finite.

    If the sum of squares is finite, so is every value; otherwise each value is checked. This is one pass without a new
    array, and the fastest way in numpy: 600 KB take 31 us, their plain sum 40 us; 100 values, after a pause of 12 ms,
    take 50 and 100 us (measured).
    """
    return math.isfinite(np.vdot(values, values)) or bool(np.isfinite(values).all())
