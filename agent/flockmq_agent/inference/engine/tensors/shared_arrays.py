"""Passes lists of arrays between a device and its worker, for models that are not plain and for batches.

The arrays are in the shared memory: first their types and shapes as JSON, then each array. Those of a reply follow
those of its request, which the model may still use. The memory grows when needed, up to a limit for each direction.
Text is stored with four bytes for each character.

The device checks all that it reads, since a model may have taken control of the worker.
"""

from __future__ import annotations

import json
import math
import mmap
import os
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array

__all__ = ["Place", "SharedArrays", "is_text_valid"]

ALIGNMENT_BYTES: Final = 64  # a cache line
FORMS_BYTES_MAX: Final = 64 * 1024
"""Types and shapes of 64 arrays need 5 KB."""
NUMBERS_OR_TEXT: Final = re.compile(r"[<|][biuf][1248]|<U[0-9]{1,8}")
DIMENSIONS_MAX: Final = 32
"""More than numpy 1 supports."""
LAST_CHARACTER: Final = 0x10FFFF
SURROGATES: Final = (0xD800, 0xDFFF)


class Place(NamedTuple):
    """Where arrays are: the size of their JSON in bytes, and the end of the last array."""

    forms_bytes: int
    end: int


class SharedArrays:
    """One side's view of the shared memory.

    Args:
        memory: The descriptor of the memory.
        bytes_max: The limit for the arrays of a request, and for those of a reply.
    """

    def __init__(self, memory: int, bytes_max: int) -> None:
        self._descriptor = memory
        self._bytes_max = bytes_max
        self._map: mmap.mmap | None = None

    def write(self, arrays: Sequence[Array], start: int = 0) -> Place:
        """Write arrays, from a position on.

        Raises:
            ValueError: They are too large.
            OSError: There is not enough memory.
        """
        size = sum(array.nbytes for array in arrays)
        if size > self._bytes_max:
            raise ValueError(f"{size} bytes; the limit is {self._bytes_max}")
        forms = json.dumps([[array.dtype.str, array.shape] for array in arrays]).encode()
        starts, end = _layout(start + len(forms), [array.nbytes for array in arrays])
        os.posix_fallocate(self._descriptor, 0, end)
        memory = self._memory(end)
        memory[start : start + len(forms)] = forms
        for array, at in zip(arrays, starts, strict=True):
            np.ndarray(array.shape, array.dtype, memory, at)[...] = array
        return Place(len(forms), end)

    def read(self, forms_bytes: int, start: int = 0) -> tuple[list[Array], int]:
        """Return the arrays at a position, and where they end. The next request overwrites them.

        Raises:
            ValueError: There are none, or they are outside the memory.
        """
        if not 0 < forms_bytes <= FORMS_BYTES_MAX:
            raise ValueError(f"forms of {forms_bytes} bytes")
        try:
            forms = [
                _read_form(form)
                for form in json.loads(os.pread(self._descriptor, forms_bytes, start))
            ]
        except (TypeError, RecursionError) as problem:
            raise ValueError(str(problem)) from None
        sizes = [dtype.itemsize * math.prod(shape) for dtype, shape in forms]
        if sum(sizes) > self._bytes_max:
            raise ValueError(f"arrays of {sum(sizes)} bytes")
        starts, end = _layout(start + forms_bytes, sizes)
        memory = self._memory(end)
        return [
            np.ndarray(shape, dtype, memory, at)
            for (dtype, shape), at in zip(forms, starts, strict=True)
        ], end

    def _memory(self, size: int) -> mmap.mmap:
        """Return a mapping of at least this size. Raises ValueError if the memory is smaller, and OSError."""
        if self._map is None or len(self._map) < size:
            self._map = mmap.mmap(self._descriptor, size)
        return self._map


def is_text_valid(text: Array) -> bool:
    """Return whether an array of text has only characters. Others cannot be read, or not be published."""
    codes = np.ascontiguousarray(text).view(np.uint32)
    first, last = SURROGATES
    return not ((codes > LAST_CHARACTER) | ((codes >= first) & (codes <= last))).any()


def _layout(start: int, sizes: Sequence[int]) -> tuple[list[int], int]:
    """Return where arrays of these sizes begin after `start`, and where the last one ends, all aligned."""
    starts, end = [], _aligned(start)
    for size in sizes:
        starts.append(end)
        end = _aligned(end + size)
    return starts, end


def _aligned(at: int) -> int:
    return -(-at // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def _read_form(said: Any) -> tuple[np.dtype[Any], tuple[int, ...]]:
    """Decode the type and the shape of an array. Raises ValueError, TypeError."""
    dtype, shape = said
    is_shape = len(shape) <= DIMENSIONS_MAX and all(
        isinstance(length, int) and length >= 0 for length in shape
    )
    if not is_shape or not NUMBERS_OR_TEXT.fullmatch(dtype):
        raise ValueError(f"an invalid array: {said!r:.40}")
    return np.dtype(dtype), tuple(shape)
