"""An array that grows row by row in a temporary file, so that memory does not limit its length."""

from __future__ import annotations

import json
import math
from typing import IO, TYPE_CHECKING, Final

import numpy as np
from numpy.lib import format as npy

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.interfaces.backend import Array

BLOCK_BYTES: Final = 1 << 20
"""How much is read back at a time. Larger blocks are no faster (measured)."""


class GrowingArray:
    """Rows of one shape and type. Texts may differ in length. The methods raise OSError if the file fails.

    Args:
        file: An empty file that can be written and read.
        example: A row like those that will be added.
    """

    def __init__(self, file: IO[bytes], example: Array) -> None:
        self._file = file
        self.row_shape, self.dtype = example.shape, example.dtype
        self.rows = 0

    def takes(self, row: Array) -> bool:
        """Return whether a row has the shape and the type of the others."""
        is_same_type = row.dtype == self.dtype or row.dtype.kind == self.dtype.kind == "U"
        return is_same_type and row.shape == self.row_shape

    def append(self, row: Array) -> None:
        """Add a row that the array `takes`."""
        if self.dtype.kind == "U":
            self.dtype = np.promote_types(self.dtype, row.dtype)
            self._file.write(json.dumps(row.tolist()).encode() + b"\n")
        else:
            self._file.write(row.tobytes())
        self.rows += 1

    def blocks(self) -> Iterator[Array]:
        """Yield all rows, a few at a time. No row may be added afterwards."""
        self._file.seek(0)
        if self.dtype.kind == "U":
            yield from (np.array([json.loads(line)], self.dtype) for line in self._file)
            return
        row_bytes = max(1, math.prod(self.row_shape) * self.dtype.itemsize)
        while data := self._file.read(math.ceil(BLOCK_BYTES / row_bytes) * row_bytes):
            yield np.frombuffer(data, self.dtype).reshape(-1, *self.row_shape)

    def write_header(self, file: IO[bytes]) -> None:
        """Write the header of a .npy file, which the `blocks` must follow."""
        descr, shape = npy.dtype_to_descr(self.dtype), (self.rows, *self.row_shape)
        npy.write_array_header_1_0(file, {"descr": descr, "fortran_order": False, "shape": shape})
