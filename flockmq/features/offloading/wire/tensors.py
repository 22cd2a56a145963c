"""Wire format of tensors between devices: the model's quantised integers if it has them, otherwise float32.

Tensor bytes are in row-major order, little-endian. A message body consists of the header's length (4 bytes,
little-endian), the JSON header, and the tensor's bytes. This is the binary format of the Open Inference Protocol, with
shorter names.
"""

from __future__ import annotations

import math
from struct import Struct
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeVar

import msgspec
import numpy as np
from msgspec import Meta

from flockmq.features.offloading.limits import HEAD_BYTES_MAX
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.interfaces.backend import TensorInfo, is_finite, quantise

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.models.manifest import Tensor

LENGTH: Final = Struct("<I")
DTYPES: Final[dict[str, np.dtype[Any]]] = {
    "float32": np.dtype("<f4"),
    "int8": np.dtype("i1"),
    "uint8": np.dtype("u1"),
}
VALUES_MAX: Final = 4 * 1024 * 1024
"""Maximum number of values in a tensor, as in a manifest: 16 MiB as float32."""

HeadT = TypeVar("HeadT", bound=msgspec.Struct)


class InvalidTensorError(ValueError):
    """A message body or its tensor cannot be decoded. The error's text is one line with the reason."""


class WireTensorInfo(msgspec.Struct, frozen=True, omit_defaults=True):
    """Shape, type and quantisation of a tensor on the wire. Integers stand for `(integer - zero_point) * scale`."""

    shape: Annotated[tuple[Annotated[int, Meta(ge=1, le=VALUES_MAX)], ...], Meta(max_length=8)]
    dtype: Literal["float32", "int8", "uint8"] = "float32"
    scale: Annotated[float, Meta(ge=0, le=1e30)] = 0.0
    zero_point: Annotated[int, Meta(ge=-128, le=255)] = 0

    @classmethod
    def of(cls, tensor: Tensor | TensorInfo) -> WireTensorInfo:
        """Return the wire description of a model's input or output."""
        dtype = tensor.dtype
        assert dtype in {"float32", "int8", "uint8"}, dtype
        return cls(tensor.shape, dtype, tensor.scale, tensor.zero_point)  # type: ignore[arg-type]  # checked above


class PackedTensor:
    """A tensor that converts lazily between float32 values and wire bytes.

    Args:
        form: The tensor's shape, type and quantisation.
        data: The wire bytes, if the tensor comes from another device.
        values: The float32 values, if the tensor was created locally. They must not be modified afterwards.
    """

    __slots__ = ("_data", "_values", "form")

    def __init__(
        self, form: WireTensorInfo, data: bytes | None = None, values: FloatArray | None = None
    ) -> None:
        assert data is not None or values is not None, "one of them is given"
        self.form = form
        self._data = data
        self._values = values

    @property
    def data(self) -> bytes:
        """The wire bytes, encoded on first use."""
        if self._data is None:
            assert self._values is not None
            self._data = pack(self._values, self.form)
        return self._data

    @property
    def size_bytes(self) -> int:
        """The size of the wire bytes."""
        if self._data is not None:
            return len(self._data)
        return math.prod(self.form.shape) * DTYPES[self.form.dtype].itemsize

    def values(self) -> FloatArray:
        """Return the float32 values, decoded on first use.

        Raises:
            InvalidTensorError: The bytes do not match `form`, or contain NaN or infinity.
        """
        if self._values is None:
            self._values = unpack(self.data, self.form)
        return self._values

    def write(self, into: npt.NDArray[Any]) -> None:
        """Write the values into an array of the tensor's shape.

        Raises:
            InvalidTensorError: The bytes do not match `form`, or contain NaN or infinity.
        """
        if self._values is None:
            unpack(self.data, self.form, into)
        else:
            into[...] = self._values


def pack(values: FloatArray, form: WireTensorInfo) -> bytes:
    """Encode float32 values as wire bytes. Values outside the range of an integer type saturate."""
    if form.dtype == "float32":
        return np.ascontiguousarray(values, DTYPES[form.dtype]).tobytes()
    integers = np.empty(values.shape, DTYPES[form.dtype])
    steps = np.empty(values.shape, np.float32)
    info = TensorInfo(form.shape, form.dtype, form.scale, form.zero_point)
    return quantise(values, info, steps, integers).tobytes()


def unpack(data: bytes, form: WireTensorInfo, into: npt.NDArray[Any] | None = None) -> FloatArray:
    """Decode wire bytes to float32 values, written to `into` if it is given.

    Raises:
        InvalidTensorError: The bytes do not match `form`, or contain NaN or infinity.
    """
    dtype = DTYPES[form.dtype]
    if len(data) != math.prod(form.shape) * dtype.itemsize:
        raise InvalidTensorError(f"{len(data)} bytes for {form.dtype} of shape {form.shape}")
    raw = np.frombuffer(data, dtype).reshape(form.shape)
    values = np.empty(form.shape, np.float32) if into is None else into
    if form.dtype == "float32":
        values[...] = raw
        if not is_finite(values):
            raise InvalidTensorError("the tensor contains NaN or infinity")
        return values
    if not form.scale:
        values[...] = raw
        return values
    np.subtract(raw, np.float32(form.zero_point), out=values, dtype=np.float32)
    values *= np.float32(form.scale)
    return values


def join(head: msgspec.Struct, data: bytes = b"") -> bytes:
    """Encode a message body from its header and the tensor's bytes."""
    description = msgspec.json.encode(head)
    return LENGTH.pack(len(description)) + description + data


def split(body: bytes, kind: type[HeadT]) -> tuple[HeadT, bytes]:
    """Split a message body into its decoded header and the tensor's bytes.

    Raises:
        InvalidTensorError: The header cannot be decoded.
    """
    if len(body) < LENGTH.size:
        raise InvalidTensorError(f"a body of {len(body)} bytes")
    (length,) = LENGTH.unpack_from(body)
    if length > HEAD_BYTES_MAX:
        raise InvalidTensorError(f"a description of {length} bytes")
    end = LENGTH.size + length
    try:
        return msgspec.json.decode(body[LENGTH.size : end], type=kind), body[end:]
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise InvalidTensorError(one_line(error)[:200]) from None
