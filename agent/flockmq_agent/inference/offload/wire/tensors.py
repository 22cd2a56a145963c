"""Tensors as they travel between devices: the model's own integers where it has them, else float32.

The bytes are in row-major order, little-endian. A body is the length of its description (4 bytes, little-endian), the
description in JSON, and the tensor's bytes. It is the binary form of the Open Inference Protocol, with shorter names.
"""

from __future__ import annotations

import math
from struct import Struct
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeVar

import msgspec
import numpy as np
from msgspec import Meta

from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.interfaces.backend import TensorInfo, is_finite, quantise
from flockmq_agent.inference.offload.limits import HEAD_BYTES_MAX

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.models.manifest import Tensor

__all__ = ["Form", "Packed", "TensorInvalid", "join", "pack", "split", "unpack"]

LENGTH: Final = Struct("<I")
DTYPES: Final[dict[str, np.dtype[Any]]] = {
    "float32": np.dtype("<f4"),
    "int8": np.dtype("i1"),
    "uint8": np.dtype("u1"),
}
VALUES_MAX: Final = 4 * 1024 * 1024
"""As in a manifest: 16 MiB as float32."""

HeadT = TypeVar("HeadT", bound=msgspec.Struct)


class TensorInvalid(ValueError):
    """A body or its tensor cannot be read; the text is one line with the reason."""


class Form(msgspec.Struct, frozen=True, omit_defaults=True):
    """Shape and type of a tensor. Integers stand for `(integer - zero_point) * scale`."""

    shape: Annotated[tuple[Annotated[int, Meta(ge=1, le=VALUES_MAX)], ...], Meta(max_length=8)]
    dtype: Literal["float32", "int8", "uint8"] = "float32"
    scale: Annotated[float, Meta(ge=0, le=1e30)] = 0.0
    zero_point: Annotated[int, Meta(ge=-128, le=255)] = 0

    @classmethod
    def of(cls, tensor: Tensor | TensorInfo) -> Form:
        """Return the form of a model's input or output."""
        dtype = tensor.dtype
        assert dtype in {"float32", "int8", "uint8"}, dtype
        return cls(tensor.shape, dtype, tensor.scale, tensor.zero_point)  # type: ignore[arg-type]  # checked above


class Packed:
    """A tensor that other devices can get. It is packed when it first leaves this one.

    Args:
        form: Its form.
        data: Its bytes, if it comes from another device.
        values: Its float32 values, if it was made here. Nobody may change them any more.
    """

    __slots__ = ("_data", "_values", "form")

    def __init__(
        self, form: Form, data: bytes | None = None, values: FloatArray | None = None
    ) -> None:
        assert data is not None or values is not None, "one of them is given"
        self.form = form
        self._data = data
        self._values = values

    @property
    def data(self) -> bytes:
        """Its bytes."""
        if self._data is None:
            assert self._values is not None
            self._data = pack(self._values, self.form)
        return self._data

    @property
    def size_bytes(self) -> int:
        """The size of its bytes."""
        if self._data is not None:
            return len(self._data)
        return math.prod(self.form.shape) * DTYPES[self.form.dtype].itemsize

    def values(self) -> FloatArray:
        """Return its float32 values.

        Raises:
            TensorInvalid: The bytes do not fit the form, or there is NaN or infinity among them.
        """
        if self._values is None:
            self._values = unpack(self.data, self.form)
        return self._values

    def write(self, into: npt.NDArray[Any]) -> None:
        """Write its values into an array of its shape.

        Raises:
            TensorInvalid: As `values`.
        """
        if self._values is None:
            unpack(self.data, self.form, into)
        else:
            into[...] = self._values


def pack(values: FloatArray, form: Form) -> bytes:
    """Return the bytes of float32 values. Those outside the range of an integer type saturate."""
    if form.dtype == "float32":
        return np.ascontiguousarray(values, DTYPES[form.dtype]).tobytes()
    integers = np.empty(values.shape, DTYPES[form.dtype])
    steps = np.empty(values.shape, np.float32)
    info = TensorInfo(form.shape, form.dtype, form.scale, form.zero_point)
    return quantise(values, info, steps, integers).tobytes()


def unpack(data: bytes, form: Form, into: npt.NDArray[Any] | None = None) -> FloatArray:
    """Return the float32 values of a tensor, written to `into` if it is given.

    Raises:
        TensorInvalid: The bytes do not fit the form, or there is NaN or infinity among them.
    """
    dtype = DTYPES[form.dtype]
    if len(data) != math.prod(form.shape) * dtype.itemsize:
        raise TensorInvalid(f"{len(data)} bytes for {form.dtype} of shape {form.shape}")
    raw = np.frombuffer(data, dtype).reshape(form.shape)
    values = np.empty(form.shape, np.float32) if into is None else into
    if form.dtype == "float32":
        values[...] = raw
        if not is_finite(values):
            raise TensorInvalid("the tensor contains NaN or infinity")
        return values
    if not form.scale:
        values[...] = raw
        return values
    np.subtract(raw, np.float32(form.zero_point), out=values, dtype=np.float32)
    values *= np.float32(form.scale)
    return values


def join(head: msgspec.Struct, data: bytes = b"") -> bytes:
    """Return a body."""
    description = msgspec.json.encode(head)
    return LENGTH.pack(len(description)) + description + data


def split(body: bytes, kind: type[HeadT]) -> tuple[HeadT, bytes]:
    """Return the description and the bytes of the tensor.

    Raises:
        TensorInvalid: The description cannot be read.
    """
    if len(body) < LENGTH.size:
        raise TensorInvalid(f"a body of {len(body)} bytes")
    (length,) = LENGTH.unpack_from(body)
    if length > HEAD_BYTES_MAX:
        raise TensorInvalid(f"a description of {length} bytes")
    end = LENGTH.size + length
    try:
        return msgspec.json.decode(body[LENGTH.size : end], type=kind), body[end:]
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise TensorInvalid(one_line(error)[:200]) from None
