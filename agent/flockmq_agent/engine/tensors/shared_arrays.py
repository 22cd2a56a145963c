"""Passes lists of arrays through shared memory, for batches and for models with several or non-float tensors.

The memory holds a JSON header with the types and shapes, followed by the arrays. A reply is written behind its request,
because the model may still be using the request's arrays. The memory grows on demand, up to a limit for each direction.
Text is stored with four bytes per character.

The device validates everything that it reads, since a malicious model may control the worker.
"""

from __future__ import annotations

import json
import math
import mmap
import os
import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array

    _Entry = tuple[np.dtype[Any], tuple[int, ...]]
    """The type and the shape of an array."""

ALIGNMENT_BYTES: Final = 64  # a cache line
HEADER_BYTES_MAX: Final = 64 * 1024
"""Maximum size of the header. The types and shapes of 64 arrays need 5 KB."""
NUMBERS_OR_TEXT: Final = re.compile(r"[<|][biuf][1248]|<U[0-9]{1,8}")
DIMENSIONS_MAX: Final = 32
"""Maximum rank of an array; numpy 1 supports no more."""
LAYOUTS_MAX: Final = 8
"""Maximum cached layouts. Most models have the same shapes in every inference, and a process talks to few models."""
LAST_CHARACTER: Final = 0x10FFFF
SURROGATES: Final = (0xD800, 0xDFFF)


class ArrayExtent(NamedTuple):
    """Extent of written arrays: the size of their header in bytes, and the offset at which the last array ends."""

    header_bytes: int
    end: int


class _Layout(NamedTuple):
    """Where a header and its arrays are in the memory."""

    header: bytes
    arrays: tuple[tuple[tuple[int, ...], np.dtype[Any], int], ...]
    """The shape, type and offset of each array."""
    array_bytes: int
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
        self._allocated = 0
        """The bytes that this side has allocated. The memory is sealed against shrinking."""

    def write(self, arrays: Sequence[Array], start: int = 0) -> ArrayExtent:
        """Write a header and arrays, beginning at offset `start`.

        Raises:
            ValueError: The arrays are too large.
            OSError: There is not enough memory.
        """
        layout = _layout_of(tuple([(array.dtype, array.shape) for array in arrays]), start)
        if layout.array_bytes > self._bytes_max:
            raise ValueError(f"{layout.array_bytes} bytes; the limit is {self._bytes_max}")
        if layout.end > self._allocated:
            os.posix_fallocate(self._descriptor, 0, layout.end)
            self._allocated = layout.end
        memory = self._memory(layout.end)
        memory[start : start + len(layout.header)] = layout.header
        for array, (shape, dtype, at) in zip(arrays, layout.arrays, strict=True):
            np.ndarray(shape, dtype, memory, at)[...] = array
        return ArrayExtent(len(layout.header), layout.end)

    def read(self, header_bytes: int, start: int = 0) -> tuple[list[Array], int]:
        """Return views of the arrays at offset `start`, and their end offset. The next request overwrites them.

        Raises:
            ValueError: The header is invalid, or the arrays extend beyond the memory.
        """
        if not 0 < header_bytes <= HEADER_BYTES_MAX:
            raise ValueError(f"an array header of {header_bytes} bytes")
        layout = _read_layout(os.pread(self._descriptor, header_bytes, start), start)
        if layout.array_bytes > self._bytes_max:
            raise ValueError(f"arrays of {layout.array_bytes} bytes")
        memory = self._memory(layout.end)
        views = [np.ndarray(shape, dtype, memory, at) for shape, dtype, at in layout.arrays]
        return views, layout.end

    def _memory(self, size: int) -> mmap.mmap:
        """Return a mapping of at least this size. Raises ValueError if the memory is smaller, and OSError."""
        if self._map is None or len(self._map) < size:
            self._map = mmap.mmap(self._descriptor, size)
        return self._map


def is_text_valid(text: Array) -> bool:
    """Return whether a text array has only valid code points. Invalid ones cannot be read or published."""
    codes = np.ascontiguousarray(text).view(np.uint32)
    first, last = SURROGATES
    return not ((codes > LAST_CHARACTER) | ((codes >= first) & (codes <= last))).any()


@lru_cache(maxsize=LAYOUTS_MAX)
def _layout_of(entries: tuple[_Entry, ...], start: int) -> _Layout:
    """Return the layout in which arrays of these types and shapes are written at `start`."""
    header = json.dumps([[dtype.str, shape] for dtype, shape in entries]).encode()
    return _layout(header, entries, start)


@lru_cache(maxsize=LAYOUTS_MAX)
def _read_layout(header: bytes, start: int) -> _Layout:
    """Return the layout that a header at `start` describes. Raises ValueError."""
    try:
        entries = [_read_entry(entry) for entry in json.loads(header)]
    except (TypeError, RecursionError) as problem:
        raise ValueError(str(problem)) from None
    return _layout(header, entries, start)


def _layout(header: bytes, entries: Sequence[_Entry], start: int) -> _Layout:
    """Place the arrays behind their header, each at an aligned offset."""
    arrays, array_bytes, end = [], 0, _aligned(start + len(header))
    for dtype, shape in entries:
        size = dtype.itemsize * math.prod(shape)
        arrays.append((shape, dtype, end))
        array_bytes, end = array_bytes + size, _aligned(end + size)
    return _Layout(header, tuple(arrays), array_bytes, end)


def _aligned(at: int) -> int:
    return -(-at // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def _read_entry(raw: Any) -> _Entry:
    """Decode the type and the shape of an array. Raises ValueError, TypeError."""
    dtype, shape = raw
    is_shape = len(shape) <= DIMENSIONS_MAX and all(
        isinstance(length, int) and length >= 0 for length in shape
    )
    if not is_shape or not NUMBERS_OR_TEXT.fullmatch(dtype):
        raise ValueError(f"an invalid array: {raw!r:.40}")
    return np.dtype(dtype), tuple(shape)
