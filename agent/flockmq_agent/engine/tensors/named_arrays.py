"""Converts values to the arrays of a model's named inputs, and validates the outputs of a worker.

`array_for` is the one conversion for settings, features, programs and HTTP clients. Values are real numbers, which the
worker quantises. The exception is an array of the input's own integer type, which counts as already quantised.
"""

from __future__ import annotations

import difflib
import json
import math
import re
import struct
from typing import TYPE_CHECKING, Any, Final, TypeVar

import numpy as np

from flockmq_agent.contract.text.written_values import value_of
from flockmq_agent.core.interfaces.backend import OutputNotFinite, dequantise, is_finite
from flockmq_agent.engine.limits import ROWS_MAX, TEXT_CHARACTERS_MAX
from flockmq_agent.engine.results import InputMissing, InputRefused
from flockmq_agent.engine.tensors.shared_arrays import is_text_valid

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.engine.tensors.shared_arrays import SharedArrays
    from flockmq_agent.engine.urgency import Urgency
    from flockmq_agent.world.values.paths import ValuePath

V = TypeVar("V")

_SHOWN_MAX: Final = 40
_FEW_MAX: Final = 32
"""The length up to which plain Python checks a list of numbers faster than numpy (an estimate)."""
_FLOAT32_MAX: Final = float(np.finfo(np.float32).max)
SATURATED_MIN: Final = 0.1
"""The fraction of an input's values that must be far out of range to count as saturation rather than as outliers.

The strokes of a handwritten digit cover a larger fraction of its picture. An estimate.
"""
_NUMBERED: Final = re.compile(r"^(keras_tensor|input_layer|input)_\d+$|_\d+(_input)$")


class NamedInputs(dict[str, Any]):
    """The dictionary that a caller fills with a value for each input name.

    Args:
        tensors: Descriptions of the model's inputs.
    """

    def __init__(self, tensors: Sequence[TensorInfo]) -> None:
        super().__init__()
        self.tensors = tensors
        self.urgency: Urgency | None = None
        """Set if a motor waits for the result."""


def numbers_in(value: Any) -> Array | None:
    """Convert a JSON array of numbers, flat or nested, in one step; None for any other value."""
    if not isinstance(value, list):
        return None
    try:
        return np.frombuffer(struct.pack(f"{len(value)}d", *value))  # three times as fast as numpy
    except struct.error:
        rows = [numbers_in(row) for row in value]
    arrays = [row for row in rows if row is not None]
    is_regular = len(arrays) == len(rows) and len({row.shape for row in arrays}) == 1
    return np.array(arrays) if is_regular else None


def flatten_value(
    setting: str, path: ValuePath, value: Any, names: Sequence[str] = ()
) -> list[Any]:
    """Return a scalar or array as a flat list. Numbers become floats; booleans become `names`, if given.

    Raises:
        InputRefused: The value is missing, or is neither a number nor text.
    """
    if value is None:
        raise InputMissing(
            f"{setting}: there is no value at {path}; publish one, or correct the path"
        )
    values = value if isinstance(value, list | tuple) else [value]
    kinds: dict[type, str] = {type(None): "null", dict: "an object", list: "an array"}
    for element in values:
        if not isinstance(element, int | float | str):
            kind = kinds.get(type(element), "an object")
            raise InputRefused(
                f"{setting}: {path} is {kind}; specify a field with a number or text"
            )
    return [_input_value(value, names) for value in values]


def _input_value(value: float | str, names: Sequence[str]) -> Any:
    if isinstance(value, bool) and names:
        return names[value]
    return value if isinstance(value, bool | str) else float(value)


def coerce_value(setting: str, path: ValuePath, value: Any, *, is_text: bool) -> Any:
    """Coerce a value to the input's type: numeric text to a number, an integer to text. Raises InputRefused."""
    if isinstance(value, str) and not is_text:
        parsed = value_of(value)
        value = value if parsed is None else parsed
    if isinstance(value, str) is is_text:
        return value if is_text else float(value)
    if is_text and isinstance(value, bool):
        raise InputRefused(
            f"{setting}: {path} is {str(value).lower()}, but the model takes text; give a text for both states, as in "
            f'{{ of = "{path}", on = "open", off = "closed" }}'
        )
    if is_text:
        if (
            float(value).is_integer() and abs(value) < 1e15
        ):  # the text of a fraction is ambiguous: 2.5 or 2.50
            return f"{value:.0f}"
        raise InputRefused(
            f"{setting}: {path} is the number {value:g}, but the model takes text; "
            "publish text, or specify another field"
        )
    shown = value if len(value) <= _SHOWN_MAX else f"{value[:_SHOWN_MAX]}..."
    raise InputRefused(
        f'{setting}: {path} is text, "{shown}", but the model takes numbers; publish a number such as 21.5, or name '
        "another field"
    )


def arrays_of(
    by_name: Mapping[str, Any], inputs: Sequence[TensorInfo], *, is_image: bool = False
) -> list[Array]:
    """Return an array for each input, in the file's order and of the type that the worker expects.

    Args:
        by_name: Array-like values, keyed by input name. A single row may be a flat list.
        inputs: Descriptions of the model's inputs.
        is_image: Whether the first input is a uint8 image.

    Raises:
        InputRefused: An input is missing, unknown, or has the wrong shape or type.
    """
    by_name = match_keras_name(by_name, inputs)
    if wrong := describe_name_mismatch(by_name, inputs):
        raise InputRefused(wrong)
    if is_image:
        inputs = [inputs[0]._replace(dtype="uint8", scale=0.0), *inputs[1:]]
    return [array_for(by_name[tensor.name], tensor) for tensor in inputs]


def match_keras_name(by_name: Mapping[str, V], inputs: Sequence[TensorInfo]) -> Mapping[str, V]:
    """Rename a single input to the model's name for it, if the names differ only in a number added by Keras.

    Keras renumbers unnamed inputs each time a program trains a model: `keras_tensor` becomes `keras_tensor_12`, and
    `dense_input` becomes `dense_3_input`.
    """
    if len(by_name) != 1 or len(inputs) != 1 or inputs[0].name in by_name:
        return by_name
    ((name, values),) = by_name.items()
    own = inputs[0].name
    return {own: values} if _unnumbered(name) == _unnumbered(own) else by_name


def match_keys(keys: Collection[str], names: Sequence[str]) -> dict[str, str]:
    """Return the configured keys that feed a model with these input names, each with the name of its input.

    A model's only input also takes the one key that differs from it in Keras's number (see `match_keras_name`).
    """
    if len(names) == 1 and names[0] not in keys:
        similar = [key for key in keys if _unnumbered(key) == _unnumbered(names[0])]
        return {similar[0]: names[0]} if len(similar) == 1 else {}
    return {key: key for key in keys if key in names}


def describe_unconfigured(keys: Collection[str], names: Sequence[str]) -> str:
    """Describe the first input of a model that no key configures, with the closest unused key; empty if none."""
    matched = match_keys(keys, names)
    name = next((name for name in names if name not in matched.values()), None)
    if name is None:
        return ""
    unused = [key for key in keys if key not in matched]
    closest = difflib.get_close_matches(name, unused, n=1, cutoff=0)
    rename = f", or rename the closest key, inputs.{_as_key(closest[0]):.60}" if closest else ""
    return f"inputs.{_as_key(name)} is missing; add its values{rename}"


def _unnumbered(name: str) -> str:
    """Return the name of an input without the number that Keras adds."""
    return _NUMBERED.sub(lambda match: match[1] or match[2], name)


def describe_name_mismatch(names: Mapping[str, Any], inputs: Sequence[TensorInfo]) -> str:
    """Describe how `names` differs from the model's input names; empty if they match."""
    input_names = [tensor.name for tensor in inputs]
    for name in names:
        if name not in input_names:
            keys = " or ".join(map(_as_key, input_names))
            return f"inputs.{name:.60} is not an input of the model; write {keys}"
    missing = next((name for name in input_names if name not in names), None)
    return "" if missing is None else f"inputs.{_as_key(missing)} is missing; add its values"


def _as_key(name: str) -> str:
    """Return an input's name as a key of TOML, which needs quotes for names such as `input.1`."""
    return name if re.fullmatch(r"[A-Za-z0-9_-]*", name) else json.dumps(name, ensure_ascii=False)


def array_for(values: Any, tensor: TensorInfo, name: str = "") -> Array:
    """Return values in an input's shape, as float32 if it is quantised and otherwise in its own type.

    Args:
        values: Anything like an array. It may be flat, or lack dimensions of length 1.
        tensor: The model's input.
        name: What errors call the values; by default `inputs.` and the input's name.

    Raises:
        InputRefused: The values have the wrong shape or type.
    """
    if _are_few_floats(values, math.prod(tensor.shape)) and tensor.is_float:
        # Most configured inputs are a few numbers, for which the steps below take longer than a small model.
        return np.array(values, np.float32).reshape(tensor.shape)
    name = name or f"inputs.{tensor.name}"
    array = _texts(name, values) if tensor.is_text else _numbers(name, values)
    if array.shape != tensor.shape:
        array = _reshaped(name, array, tensor)
    if tensor.is_text:
        return array
    if tensor.scale and array.dtype == tensor.dtype:
        return dequantise(array, tensor)
    if array.itemsize == 1 and (saturation := describe_saturation(array, tensor)):
        raise InputRefused(f"{name} {saturation}; scale them, or give {tensor.dtype}")
    dtype = np.dtype(np.float32 if tensor.is_float else tensor.dtype)
    if array.dtype != dtype:
        with np.errstate(over="ignore", invalid="ignore"):
            cast = array.astype(dtype)
        if dtype.kind != "f" and not np.array_equal(cast, array):
            raise InputRefused(f"{name} has values that are not valid {dtype}; convert them")
        array = cast
    if dtype.kind == "f" and not _is_finite(array):
        raise InputRefused(f"{name} contains NaN or infinity; leave such values out")
    return array


def _are_few_floats(values: Any, count: int) -> bool:
    """Return whether the values are a short list of so many floats that are finite as float32."""
    return (
        type(values) is list
        and len(values) == count <= _FEW_MAX
        and set(map(type, values)) == {float}
        and math.hypot(*values) <= _FLOAT32_MAX
    )


def real_range(tensor: TensorInfo) -> tuple[float, float]:
    """Return the lowest and the highest real number of a quantised tensor."""
    bounds = np.iinfo(tensor.dtype)
    low, high = dequantise(np.array([bounds.min, bounds.max]), tensor).tolist()
    return low, high


def describe_saturation(array: Array, tensor: TensorInfo) -> str:
    """Return a warning if many values miss a quantised input's range by more than its width; otherwise empty."""
    if not tensor.scale or array.dtype == tensor.dtype:
        return ""
    low, high = real_range(tensor)
    beyond = np.count_nonzero((array < 2 * low - high) | (array > 2 * high - low))
    if beyond <= SATURATED_MIN * array.size:
        return ""
    return (
        f"has values from {array.min():g} to {array.max():g}, but the model takes real numbers from {low:.3g} to "
        f"{high:.3g}"
    )


def _reshaped(name: str, array: Array, tensor: TensorInfo) -> Array:
    """Return an array in a shape that an input takes. Raises InputRefused."""
    rank = len(tensor.shape)
    if array.ndim <= 1 and array.ndim != rank:
        # The length of a row may be dynamic too.
        free = max(tensor.open, default=0)
        shape = [-1 if 0 < at == free else length for at, length in enumerate(tensor.shape)]
        try:
            array = array.reshape(shape)
        except ValueError:
            raise InputRefused(
                f"{name} has {array.size} values, but the model takes {math.prod(tensor.shape)}; add or remove some"
            ) from None
    elif (lacking := rank - array.ndim) > 0:
        padded = (
            (1,) * (lacking - after) + array.shape + (1,) * after for after in range(lacking + 1)
        )
        array = array.reshape(next(filter(tensor.takes, padded), array.shape))
    if not (array.size and tensor.takes(array.shape)):
        raise InputRefused(
            f"{name} has the shape {array.shape}, but the model takes {tensor.shape_text}"
        )
    if tensor.open == (0,) and rank > 1 and len(array) > ROWS_MAX:
        raise InputRefused(f"{name} has {len(array)} rows; give at most {ROWS_MAX} at once")
    return array


def _numbers(name: str, values: Any) -> Array:
    """Return numbers as an array. Raises InputRefused."""
    try:
        array = np.asarray(values)
    except ValueError:
        raise InputRefused(f"{name} has rows of different lengths; make them equal") from None
    if array.dtype.kind not in "biuf":
        raise InputRefused(f"{name} contains text or other values; give numbers")
    return array


def _texts(name: str, values: Any) -> Array:
    """Return texts as an array. Raises InputRefused."""
    array = np.asarray(values, object)
    texts = array.ravel().tolist()
    if any(isinstance(text, list | tuple) for text in texts):
        raise InputRefused(f"{name} has rows of different lengths; make them equal")
    if not all(isinstance(text, str) for text in texts):
        raise InputRefused(f"{name} contains numbers or other values; give text")
    longest = max(map(len, texts), default=0)
    if longest * len(texts) > TEXT_CHARACTERS_MAX:
        raise InputRefused(
            f"{name} has {len(texts)} texts of up to {longest} characters; give shorter or fewer ones"
        )
    array = array.astype(str)
    if not is_text_valid(array):
        raise InputRefused(f"{name} has invalid characters; give text in Unicode")
    return array


def _is_finite(array: Array) -> bool:
    if array.size == 1:  # faster than any reduction of numpy
        return math.isfinite(array.item())
    return is_finite(array) if array.dtype == np.float32 else bool(np.isfinite(array).all())


def read_outputs(
    shared: SharedArrays, header_bytes: bytes, start: int, outputs: Sequence[TensorInfo]
) -> list[Array]:
    """Read and validate a worker's reply, and return an array for each output.

    Args:
        shared: The shared memory.
        header_bytes: Size of the array header, in decimal digits as the worker sent it.
        start: Offset of the header in the shared memory.
        outputs: Descriptions of the model's outputs.

    Raises:
        ValueError: The arrays are malformed or do not match `outputs`.
        OutputNotFinite: An output contains NaN or infinity.
    """
    views, _ = shared.read(int(header_bytes), start)
    if len(views) != len(outputs):
        raise ValueError(f"{len(views)} outputs instead of {len(outputs)}")
    arrays = [view.copy() for view in views]
    for array, tensor in zip(arrays, outputs, strict=True):
        if (array.dtype.kind == "U") != tensor.is_text:
            raise ValueError(f"the output {tensor.name} as {array.dtype}")
        if tensor.is_text and not is_text_valid(array):
            raise ValueError(f"the output {tensor.name} with invalid Unicode characters")
        if array.dtype.kind == "f" and not _is_finite(array):
            raise OutputNotFinite(f"the output {tensor.name} contains NaN or infinity")
    return arrays
