"""Tensors of the Open Inference Protocol: datatypes, and data as bytes or as JSON numbers.

Most models have one float32 input and one float32 output. Other numeric types are converted if float32 represents them
well enough, so a client may send what it has, such as UINT8 pixels or FP64. Large tensors must be sent as bytes
(`NUMBERS_MAX`). Strings have the datatype `BYTES` and must be UTF-8; in binary data, each string has a length prefix.

Source: the Open Inference Protocol's tensor data types, and Triton's binary tensor data extension.
"""

from __future__ import annotations

import math
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
import numpy as np

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.limits import NUMBER_CHARACTERS_MAX, NUMBERS_MAX
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import array_for

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo

FLOAT: Final = "FP32"
TEXT: Final = "BYTES"
LENGTH_BYTES: Final = 4
"""Size of the length prefix of each string."""
DATATYPES: Final[dict[str, np.dtype[Any]]] = {
    "BOOL": np.dtype("|u1"),
    "UINT8": np.dtype("|u1"),
    "UINT16": np.dtype("<u2"),
    "UINT32": np.dtype("<u4"),
    "UINT64": np.dtype("<u8"),
    "INT8": np.dtype("|i1"),
    "INT16": np.dtype("<i2"),
    "INT32": np.dtype("<i4"),
    "INT64": np.dtype("<i8"),
    "FP16": np.dtype("<f2"),
    "FP32": np.dtype("<f4"),
    "FP64": np.dtype("<f8"),
}
"""Maps the protocol's datatypes to little-endian numpy types."""

AS_BYTES: Final = (
    "send and ask for large tensors as bytes: binary_data_size and binary_data_output over HTTP, "
    "raw_input_contents over gRPC"
)
"""Advice in the error for a tensor that is too large to be sent as numbers."""


def datatype_of(dtype: npt.DTypeLike) -> str:
    """Return the protocol's name for a type; text is `BYTES`."""
    kind = np.dtype(dtype)
    if kind.kind == "U":
        return TEXT
    if kind.kind == "b":
        return "BOOL"
    return next(
        name for name, candidate in DATATYPES.items() if candidate == kind and name != "BOOL"
    )


def as_bytes(values: npt.NDArray[Any]) -> bytes:
    """Encode an output as binary tensor data."""
    if values.dtype.kind == "U":
        texts = [text.encode() for text in values.ravel().tolist()]
        return b"".join(len(text).to_bytes(LENGTH_BYTES, "little") + text for text in texts)
    return np.ascontiguousarray(values, values.dtype.newbyteorder("<")).tobytes()


class RequestTensor(NamedTuple):
    """An input tensor as a client sent it. Check its name and shape against the model before decoding its values."""

    name: str
    datatype: str
    shape: tuple[int, ...]
    data: bytes | msgspec.Raw | Sequence[float] | Sequence[bytes]
    """Binary data, undecoded JSON (flat or nested), or a flat sequence of values."""

    def values(self, tensor: TensorInfo) -> FloatArray:
        """Return the values for the input of a single-tensor model, as float32.

        Raises:
            InferenceRefusedError: The data does not match the datatype and shape, is text, or contains NaN or infinity.
        """
        if self.datatype == TEXT:
            text = f"input {self.name} is {TEXT}, and the model takes numbers; send {FLOAT}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        try:
            return array_for(self.array(), tensor, f"input {self.name}")
        except InputRefused as refused:
            raise InferenceRefusedError(InferenceErrorCode.INVALID, refused.reason) from None

    def array(self) -> npt.NDArray[Any]:
        """Return the values as an array, without converting them to float32.

        Raises:
            InferenceRefusedError: The data does not match the datatype and shape.
        """
        if min(self.shape, default=0) < 0:
            text = f"input {self.name} has the shape {list(self.shape)}; send lengths of 0 or more"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        if self.datatype == TEXT:
            return np.array(self._texts(), object).reshape(self.shape)
        kind = DATATYPES.get(self.datatype)
        if kind is None:
            types = ", ".join([*DATATYPES, TEXT])
            text = f"input {self.name} has the type {self.datatype!r:.40}, which is not supported; use one of {types}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        data: Any = self.data
        from_data = self._from_bytes if isinstance(data, bytes) else self._from_numbers
        values = from_data(data, kind)
        if self.datatype == "BOOL":
            values = values.astype(np.int64)  # no quantised input has this type
        elif kind.kind in "iu":  # the type tells a quantised input's integers from real numbers
            values = values.astype(kind, copy=False)
        return values.reshape(self.shape)

    def _texts(self) -> list[str]:
        """Decode the strings of a `BYTES` tensor. Raises InferenceRefusedError."""
        size = math.prod(self.shape)
        if size > NUMBERS_MAX:
            text = f"input {self.name} has {size} texts, and at most {NUMBERS_MAX} are read; send several requests"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        try:
            if isinstance(self.data, msgspec.Raw):
                texts = _texts_of_json(self.data, len(self.shape))
            else:
                content: Any = self.data
                parts = _split_strings(content) if isinstance(content, bytes) else content
                texts = [bytes(part).decode() for part in parts]
        except ValueError as error:  # includes msgspec's errors and UnicodeDecodeError
            text = f"input {self.name} is not an array of texts in UTF-8: {error}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text) from None
        if len(texts) != size:
            shape = list(self.shape)
            text = f"input {self.name} has {len(texts)} texts, which do not fit its shape {shape}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        return texts

    def _from_bytes(self, data: bytes, kind: np.dtype[Any]) -> npt.NDArray[Any]:
        size_bytes = math.prod(self.shape) * kind.itemsize
        if len(data) != size_bytes:
            shape = list(self.shape)
            text = f"input {self.name} has {len(data)} bytes, but {self.datatype} of shape {shape} has {size_bytes}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        return np.frombuffer(data, kind)

    def _from_numbers(
        self, data: msgspec.Raw | Sequence[float], kind: np.dtype[Any]
    ) -> npt.NDArray[Any]:
        size = math.prod(self.shape)
        if size > NUMBERS_MAX:
            text = f"input {self.name} has {size} values, and at most {NUMBERS_MAX} are read as numbers; {AS_BYTES}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        if isinstance(data, msgspec.Raw) and len(data) > NUMBER_CHARACTERS_MAX * (size + 1):
            text = f"input {self.name} has {len(data)} characters for {size} values"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        try:
            numbers = msgspec.json.decode(data) if isinstance(data, msgspec.Raw) else data
            values = np.asarray(numbers)
            _check_numbers(values, kind)
        except (ValueError, RecursionError) as error:
            text = f"input {self.name} is not an array of {self.datatype}: {error}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text) from None
        if values.ndim > 1 and _lengths(values.shape) != _lengths(self.shape):
            text = (
                f"input {self.name} has data of shape {list(values.shape)}, not {list(self.shape)}"
            )
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        if values.size != size:
            text = f"input {self.name} has {values.size} values, which do not fit its shape {list(self.shape)}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        return values


def _split_strings(data: bytes) -> Iterator[bytes]:
    """Yield the length-prefixed strings in binary data. Raises ValueError."""
    at = 0
    while at < len(data):
        begin = at + LENGTH_BYTES
        at = begin + int.from_bytes(data[at:begin], "little")
        if not begin <= at <= len(data):
            raise ValueError(
                f"a text ends after byte {at}, but the data has only {len(data)} bytes"
            )
        yield data[begin:at]


def _texts_of_json(data: msgspec.Raw, dimensions: int) -> list[str]:
    """Return the strings in a JSON list, which is flat or nested `dimensions` deep. Raises ValueError."""
    nested: Any = list[str]
    try:
        return msgspec.json.decode(data, type=list[str])
    except msgspec.ValidationError:
        if dimensions < 2:
            raise
    for _ in range(dimensions - 1):
        nested = list[nested]
    texts = msgspec.json.decode(data, type=nested)
    for _ in range(dimensions - 1):
        texts = list(chain.from_iterable(texts))
    return texts  # type: ignore[no-any-return]  # its type depends on the shape


def _lengths(shape: tuple[int, ...]) -> list[int]:
    """Return a shape without its dimensions of length 1, which do not affect the order of the values."""
    return [length for length in shape if length != 1]


def _check_numbers(values: npt.NDArray[Any], kind: np.dtype[Any]) -> None:
    """Check that all values are numbers that the type can hold.

    Raises:
        ValueError: A value is missing, is not a number, or does not fit an integer type.
    """
    if values.ndim == 0 and values.item() is None:
        raise ValueError("it has no data")
    if values.dtype.kind not in "biuf":
        raise ValueError("some values are not numbers, or too large")
    if kind.kind == "f":
        return
    bounds = np.iinfo(kind)
    if not ((values == np.trunc(values)) & (values >= bounds.min) & (values <= bounds.max)).all():
        raise ValueError(f"some values are not integers from {bounds.min} to {bounds.max}")
